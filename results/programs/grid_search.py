"""A grid search of the rate and the momentum with the fewest epochs to the target.

The grid's rates are effective ones, lr / (1 - momentum), whose best value depends
little on the momentum. The grid grows while its best point is on an edge. Its best few
points then compete on further seeds.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import product

import numpy as np

from dsgd_bench.study.stacked.curves import Curve
from dsgd_bench.study.stacked.problem import RunSettings

MOMENTA = (0.0, 0.5, 0.75, 0.88, 0.94, 0.97, 0.985)
RATE_RATIO = 1.4
MAX_EXTENSIONS = 4
FINALISTS = 4

HOLD_FACTOR = 1.1
"""A simulation ends at this multiple of the best setting's last crossing."""

MEDIAN_FACTOR, SLOWEST_FACTOR = 1.55, 1.2
"""The least budget, as multiples of the median and the most epochs to the target."""

Train = Callable[..., list[Curve]]
"""`runs.train` for one trial."""

Point = tuple[int, int]
"""The index of a momentum, and the power of `RATE_RATIO`."""


@dataclass(frozen=True)
class Outcome:
    """A setting, and its curve on each seed."""

    lr: float
    momentum: float
    curves: list[Curve]

    @property
    def crossings(self) -> list[float]:
        """The epochs to the target on each seed."""
        return [curve.crossing for curve in self.curves]

    @property
    def median(self) -> float:
        """Their median; infinite if most seeds missed the target."""
        return float(np.median(self.crossings))

    @property
    def budget(self) -> float:
        """The epochs within which other seeds will reach the target too."""
        slowest = min(SLOWEST_FACTOR * max(self.crossings), 2 * self.median)
        return max(MEDIAN_FACTOR * self.median, slowest)

    @property
    def spread(self) -> float:
        """The standard deviation of their logarithm; 0 if it is unknown."""
        reached = [epochs for epochs in self.crossings if 0 < epochs < math.inf]
        return float(np.log(reached).std(ddof=1)) if len(reached) > 2 else 0.0

    @property
    def score(self) -> float:
        """The mean log of the epochs, plus half its deviation to prefer stable runs."""
        logs = np.log([_charge_epochs(curve) for curve in self.curves])
        return float(logs.mean() + logs.std() / 2)


@dataclass(frozen=True)
class GridResult:
    """The best and all outcomes, and whether a neighbor of the best was not tried."""

    best: Outcome
    outcomes: list[Outcome]
    at_edge: bool


def _charge_epochs(curve: Curve) -> float:
    """Return the epochs to the target; a miss pays for the rest of its descent."""
    if curve.crossing < math.inf:
        return curve.crossing or curve.epochs[1]
    if curve.has_diverged or curve.margins[0] <= 0:
        return math.exp(10)
    return curve.epochs[-1] * (1.05 + 25 * curve.margins[-1] / curve.margins[0])


def compare(
    train: Train,
    settings: Sequence[tuple[float, float]],
    seeds: Sequence[int],
    known_epochs: float = math.inf,
    *,
    hold: float = HOLD_FACTOR,
) -> list[Outcome]:
    """Train (rate, momentum) pairs until the best one, or a known one, has finished."""

    def find_end(curves: Sequence[Curve]) -> float:
        crossings = np.reshape([curve.crossing for curve in curves], (-1, len(seeds)))
        return hold * min(known_epochs, float(crossings.max(axis=1).min()))

    runs = [RunSettings(*setting, seed) for setting in settings for seed in seeds]
    curves = iter(train(runs, find_end=find_end))
    return [Outcome(*setting, [next(curves) for _ in seeds]) for setting in settings]


def search_grid(
    train: Train,
    start: tuple[float, float],
    grid_seeds: Sequence[int],
    final_seeds: Sequence[int],
    momenta: Sequence[float] = MOMENTA,
) -> GridResult:
    """Search around a rate and one of the `momenta`."""
    center = start[0] / (1 - start[1])
    tried: dict[Point, Outcome] = {}

    def find_setting(point: Point) -> tuple[float, float]:
        momentum = momenta[point[0]]
        return float(
            f"{center * RATE_RATIO ** point[1] * (1 - momentum):.3g}"
        ), momentum

    def list_untried(point: Point, reach: int) -> list[Point]:
        index, power = point
        indices = [k for k in (index, index - 1, index + 1) if 0 <= k < len(momenta)]
        powers = range(power - reach, power + reach + 1)
        return [other for other in product(indices, powers) if other not in tried]

    def rank(points: Sequence[Point]) -> list[Point]:
        return sorted(points, key=lambda point: tried[point].score)

    best, known_epochs = (momenta.index(start[1]), 0), math.inf
    on_grid: dict[Point, float] = {}
    finalists: list[Point] = []
    for extension in range(1 + MAX_EXTENSIONS):
        points = list_untried(best, 2)
        settings = list(map(find_setting, points))
        outcomes = compare(train, settings, grid_seeds, known_epochs)
        for point, outcome in zip(points, outcomes, strict=True):
            tried[point], on_grid[point] = outcome, outcome.score
            known_epochs = min(known_epochs, max(outcome.crossings))
        leaders = sorted(on_grid, key=on_grid.__getitem__)[:FINALISTS]
        best = leaders[0]
        if list_untried(best, 1) and extension < MAX_EXTENSIONS:
            continue
        points = [point for point in leaders if point not in finalists]
        outcomes = compare(train, list(map(find_setting, points)), final_seeds)
        for point, outcome in zip(points, outcomes, strict=True):
            tried[point].curves.extend(outcome.curves)
        finalists = rank(finalists + points)
        best = finalists[0]
        if not list_untried(best, 1):
            break
    at_edge = bool(list_untried(best, 1)) or 0 < best[0] == len(momenta) - 1
    return GridResult(tried[best], list(tried.values()), at_edge)
