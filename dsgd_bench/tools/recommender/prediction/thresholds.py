"""The bandwidths and slowdowns at which the predicted winner changes.

Every statement names a round value at which the whole prediction was repeated.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from dsgd_bench.analysis.comparison import REFERENCE
from dsgd_bench.spec.ranges import MAX_BIT_RATE, MIN_BIT_RATE
from dsgd_bench.tools.recommender.prediction.answer import describe_nodes
from dsgd_bench.tools.recommender.prediction.predictor import Forecast, Predictor

LOWEST_DECADE, HIGHEST_DECADE = 8, 12
"""The powers of ten of the bandwidths that are always tried, in bit/s."""

SLOWDOWNS, FINER_SLOWDOWNS = (1.0, 2.0, 4.0, 10.0), (1.25, 1.5, 3.0, 6.0)
"""The slowdowns that are always tried, and those that locate a change."""

PLOTTED_ALGORITHMS = 2
"""Number of leading algorithms that are searched at every bandwidth, win or lose."""


@dataclass(frozen=True)
class Sweep:
    """The forecasts along one condition.

    Attributes
    ----------
    here : float
        The given value.
    forecasts : dict
        The forecast at each value that was tried, `here` included, in ascending order.
    """

    here: float
    forecasts: dict[float, Forecast]

    def outward(self, direction: int) -> list[float]:
        """Return the values above (+1) or below (-1) the given one, nearest first."""
        values = [x for x in self.forecasts if (x - self.here) * direction > 0]
        return values[::direction]

    def change(self, direction: int) -> tuple[float, float] | None:
        """Return the last value with the same answer, and the first with another."""
        last, answer = self.here, _choice(self.forecasts[self.here])
        for value in self.outward(direction):
            if _choice(self.forecasts[value]) != answer:
                return last, value
            last = value
        return None


def _choice(forecast: Forecast) -> tuple[str, bool]:
    """Return the recommended algorithm, and whether a second node pays off."""
    return forecast.answer, forecast.cluster.nodes(forecast.recommended.plan.layout) > 1


def format_bandwidth(value: float) -> str:
    """Format a bandwidth as the command line accepts it: "2000Gbit/s"."""
    units = (1e9, "G"), (1e6, "M"), (1e3, "k")
    size, prefix = next((unit for unit in units if value >= unit[0]), (1.0, ""))
    return f"{value / size:g}{prefix}bit/s"


def sweep_bandwidth(predictor: Predictor, given: Forecast) -> Sweep | None:
    """Vary the bandwidth of a node; None if no traffic leaves it or it has no limit."""
    conditions = given.conditions
    here = conditions.bandwidth or conditions.node_bandwidth
    if not here or conditions.ranks <= conditions.network().ranks_per_node:
        return None
    first = min(LOWEST_DECADE, math.ceil(math.log10(here)) - 1)
    last = max(HIGHEST_DECADE, math.floor(math.log10(here)) + 1)
    coarse = [float(10**power) for power in range(first, last + 1)]
    coarse = [value for value in coarse if MIN_BIT_RATE <= value <= MAX_BIT_RATE]
    finer = [value * multiple for value in coarse for multiple in (2, 5)]

    plotted = [each.kind for each in given.ranked[:PLOTTED_ALGORITHMS]]

    def predict(value: float) -> Forecast:
        return predictor.answer(replace(conditions, bandwidth=value), plotted)

    return _sweep(Sweep(here, {here: given}), predict, coarse, finer)


def sweep_slowdown(predictor: Predictor, given: Forecast) -> Sweep | None:
    """Vary the stragglers' slowdown; None if the speeds are recorded."""
    conditions = given.conditions
    if conditions.speeds:
        return None

    def predict(value: float) -> Forecast:
        return predictor.answer(replace(conditions, slow=value))

    start = Sweep(conditions.slow, {conditions.slow: given})
    return _sweep(start, predict, SLOWDOWNS, FINER_SLOWDOWNS)


def _sweep(
    sweep: Sweep,
    predict: Callable[[float], Forecast],
    coarse: Sequence[float],
    finer: Sequence[float],
) -> Sweep:
    """Try the `coarse` values, and then the `finer` ones around the nearest changes."""

    def extended(values: Sequence[float]) -> Sweep:
        new = [value for value in values if not math.isclose(value, sweep.here)]
        forecasts = sweep.forecasts | {value: predict(value) for value in new}
        return Sweep(sweep.here, dict(sorted(forecasts.items())))

    sweep = extended(coarse)
    gaps = [sorted(gap) for gap in map(sweep.change, (-1, 1)) if gap]
    return extended([x for x in finer if any(low < x < high for low, high in gaps)])


def describe_changes(
    predictor: Predictor, given: Forecast, bandwidths: Sweep | None
) -> list[str]:
    """Return one sentence per condition on where the answer changes."""
    conditions, sentences = given.conditions, []
    if bandwidths:
        clauses = _clauses(bandwidths, "--bandwidth", format_bandwidth)
        sentences.append(f"Bandwidth per node: {clauses}.")
    if slowdowns := sweep_slowdown(predictor, given):
        count = conditions.slow_ranks
        clauses = _clauses(slowdowns, "--slow", lambda value: f"{count}:{value:g}")
        sentences.append(f"Stragglers: {clauses}.")
    else:
        calm = predictor.answer(replace(conditions, speeds=""))
        sentences.append(f"Stragglers: without --slow, {_outcome(calm, given)}.")
    return sentences


def _outcome(forecast: Forecast, given: Forecast) -> str:
    if _choice(forecast) == _choice(given):
        return "the algorithm is the same"
    nodes = describe_nodes(forecast, forecast.recommended)
    return f"the answer is {_name(forecast)} on {nodes}"


def _name(forecast: Forecast) -> str:
    return "all-reduce" if forecast.answer == REFERENCE else forecast.answer


def _clauses(sweep: Sweep, flag: str, show: Callable[[float], str]) -> str:
    """Describe the values with the same answer, and the nearest ones with another."""
    same, clauses = [], []
    for direction in (-1, 1):
        values = sweep.outward(direction)
        if change := sweep.change(direction):
            values = values[: values.index(change[1])]
            outcome = _outcome(sweep.forecasts[change[1]], sweep.forecasts[sweep.here])
            clauses.append(f"with {flag} {show(change[1])}, {outcome}")
        same += values
    stays = f"it stays {_name(sweep.forecasts[sweep.here])}"
    if len(same) > 3:
        span = f"from {show(min(same))} to {show(max(same))}"
        clauses.insert(0, f"{stays} at the {len(same)} values tried {span}")
    elif same:
        clauses.insert(0, f"{stays} with {flag} {', '.join(map(show, sorted(same)))}")
    return "; ".join(clauses)
