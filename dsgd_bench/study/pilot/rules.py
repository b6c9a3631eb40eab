"""The rules for one shared rate, as a function of the loss curves of all-reduce.

They serve the studies for which `baseline` cannot give each algorithm its own rate.

1. Short runs, of a quarter of the budget, find the rate with the lowest final loss.
2. All algorithms get half that rate, because longer runs and stale gradients need a
   margin below the edge of stability. It is halved again until full runs are stable,
   also with one worker's batch, which is what a decentralized algorithm steps with.
3. The target is the worst final loss of short runs at twice the chosen rate. That
   leaves the other algorithms more steps than all-reduce needs.

If one pilot covers several values of a swept setting, they share the lowest of their
rates and the easiest of their targets.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from typing import Protocol

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.errors import ConfigError

SHORT_FRACTION = 0.25
"""Length of the runs that search the rate, as a fraction of the budget."""

SEEDS = 3
"""Number of seeds on which a choice must hold."""

DEFAULT_SEED = -1
"""Index of a study's default seed. A seed can determine the data, and with them the
lowest possible loss, so the target must suit this one too."""

COARSE_RATES = tuple(4.0**power for power in range(-7, 1))

LOW_RATES = tuple(4.0**power for power in range(-15, -7))
"""Rates that are tried if the lowest coarse one is best, as with unscaled inputs."""

MAX_MOVES = 5
"""Number of times that a rate may be doubled or halved."""

BUDGET_FACTORS = (1, 2, 4, 8)
"""Multiples of the default budget that are tried for a target that the user wrote."""

MIN_FALL = 0.02
"""Fraction of the initial loss by which training must lower it."""

ZERO_LOSS, ZERO_FRACTION = 0.01, 0.03
"""A loss counts as zero below this value and this fraction of the initial loss.
Regularization keeps even a perfect model's loss above 0."""

EARLY_FRACTION = 1 / 6
"""Fraction of the budget within which all-reduce should not reach the target."""

FLOOR_MARGIN, MIN_FLOOR_MARGIN = 0.03, 0.001
"""Distance of the target from the full runs' final loss, as a fraction of its fall."""

EXPECTED_SHORT_RUNS, EXPECTED_FULL_RUNS = 19, 6
"""Numbers of runs in a typical pilot, for its estimated duration."""


class NoAnswerError(ConfigError):
    """The loss curves rule out a meaningful comparison."""


@dataclass(frozen=True)
class LossCurve:
    """The training loss of one run.

    Attributes
    ----------
    progress, losses : array of shape (points,)
        Fraction of the run, and the loss there; infinite once it has diverged.
    reached_at : float
        Fraction of the run from which the study's own target is met; else infinite.
    error : float
        Standard error of the final loss; NaN if its sample was a single batch.
    """

    progress: NDArray[np.float64]
    losses: NDArray[np.float64]
    reached_at: float = math.inf
    error: float = 0.0

    @property
    def initial(self) -> float:
        """The loss of the untrained model."""
        return float(self.losses[0])

    @property
    def final(self) -> float:
        """The loss at the end."""
        return float(self.losses[-1])

    @property
    def has_fallen(self) -> bool:
        """Whether the model has learned anything."""
        return self.final < self.initial - MIN_FALL * abs(self.initial)

    @property
    def early(self) -> float:
        """The lowest loss within `EARLY_FRACTION` of the run."""
        return float(self.losses[self.progress <= EARLY_FRACTION].min())

    def is_zero_by(self, progress: float, tolerance: float = 1.0) -> bool:
        """Return whether the loss vanishes within a fraction of the run."""
        limit = tolerance * min(ZERO_LOSS, ZERO_FRACTION * self.initial)
        lowest = self.losses[self.progress <= progress].min()
        return bool(lowest <= limit) and self.final >= 0


class Train(Protocol):
    """The pilot's runs."""

    def __call__(
        self, lr: float, length: float, seed: int, /, *, is_alone: bool = False
    ) -> LossCurve:
        """Train for a multiple of the budget's steps, on the seed of a given index.

        With `is_alone`, a step has the batch of one worker instead of all.
        """


@dataclass(frozen=True)
class Choice:
    """A rate, a target loss unless the study has one, and a multiple of its budget."""

    lr: float
    target: float | None
    budget_factor: int = 1
    warning: str = ""
    is_on_plateau: bool = False


def choose(  # noqa: PLR0913 (the options are keyword-only)
    train: Train,
    given_lr: float | None,
    *,
    has_target: bool,
    has_budget: bool,
    guess_loss: float = math.inf,
    target_at: float = 0.0,
    start_lr: float | None = None,
) -> Choice:
    """Choose the settings that a study leaves open.

    `guess_loss` is the loss of the best model that ignores its inputs, if known.
    With `target_at`, the target is the loss after that fraction of the full runs.
    With `start_lr`, the search begins there, instead of trying the `COARSE_RATES`.

    Raises
    ------
    NoAnswerError
        If the loss does not fall, or is zero after a few steps.
    """
    train = cache(train)
    lr = given_lr or _stabilize(train, _search_rate(train, start_lr))
    full = _train_seeds(train, lr, 1)
    if not all(curve.has_fallen for curve in full):
        fault = _explain_failure(train, given_lr, full)
        if has_target and given_lr:  # the user may want to see just that
            return Choice(lr, None, warning=fault)
        raise NoAnswerError(fault)
    if has_target:
        return _fit_budget(train, lr, BUDGET_FACTORS[: 1 if has_budget else None])
    # With the user's own budget, the same fraction may be many steps.
    if not has_budget:
        reject_trivial(full)
    if target_at:
        if (default := train(lr, 1, DEFAULT_SEED)).has_fallen:
            full.append(default)
        target = _read_target(full, target_at)
    else:
        short_lr = given_lr or 2 * lr
        short = _train_seeds(train, short_lr, SHORT_FRACTION)
        if (default := train(lr, 1, DEFAULT_SEED)).has_fallen:
            full.append(default)
            short.append(train(short_lr, SHORT_FRACTION, DEFAULT_SEED))
        target = _choose_target(short, full)
    return Choice(
        lr,
        target,
        warning=doubt_task(full, guess_loss),
        is_on_plateau=is_on_plateau(full, target_at or SHORT_FRACTION),
    )


def find_floor(full: Sequence[LossCurve]) -> float:
    """Return the worst final loss, with a margin of two standard errors.

    Every seed of the study evaluates another sample of a large data set. A sample of
    one batch has no standard error, but the spread of the seeds' losses includes it.
    """
    error = float(np.median([curve.error for curve in full]))
    if math.isnan(error):
        error = _measure_spread(full)
    return max(curve.final for curve in full) + 2 * error


def is_on_plateau(full: Sequence[LossCurve], target_at: float) -> bool:
    """Return whether the loss falls by less than the seeds differ, after `target_at`.

    That is a fraction of the runs. At least their second half is examined.
    """
    start = min(target_at, 0.5)
    falls = [np.interp(start, x.progress, x.losses) - x.final for x in full]
    return bool(np.median(falls) < _measure_spread(full))


def _measure_spread(full: Sequence[LossCurve]) -> float:
    return float(np.std([curve.final for curve in full], ddof=1))


def reject_trivial(full: Sequence[LossCurve]) -> None:
    """Raise `NoAnswerError` if the loss is zero after a few steps."""
    if all(curve.is_zero_by(EARLY_FRACTION / 2) for curve in full):
        raise NoAnswerError(
            "the loss is zero after a few steps, so all algorithms would tie: check "
            "that no input gives away the label, or set measure.target to run anyway"
        )


def doubt_task(full: Sequence[LossCurve], guess_loss: float) -> str:
    """Return a warning if the task looks impossible or trivial."""
    if np.median([curve.final for curve in full]) > (1 - MIN_FALL) * guess_loss:
        return (
            "the loss does not fall clearly below that of ignoring the inputs "
            f"({guess_loss:.3g}), so the times will say little: check the label"
        )
    if all(curve.is_zero_by(SHORT_FRACTION, tolerance=3) for curve in full):
        return "the loss is soon almost zero: check that no input gives away the label"
    return ""


def _train_seeds(train: Train, lr: float, length: float) -> list[LossCurve]:
    return [train(lr, length, seed) for seed in range(SEEDS)]


def _worst_loss(train: Train, lr: float, length: float) -> float:
    return max(curve.final for curve in _train_seeds(train, lr, length))


def _search_rate(train: Train, start_lr: float | None = None) -> float:
    """Return the best rate for a short run; ties go to the lower rate."""

    def first_loss(lr: float) -> float:
        return train(lr, SHORT_FRACTION, 0).final

    rate = start_lr or min(COARSE_RATES, key=first_loss)
    if not start_lr and rate == COARSE_RATES[0]:
        rate = min((*LOW_RATES, rate), key=first_loss)
    for _ in range(MAX_MOVES):
        neighbors = rate / 2, rate, rate * 2
        best = min(neighbors, key=lambda lr: _worst_loss(train, lr, SHORT_FRACTION))
        if best == rate:
            break
        rate = best
    return rate


def _stabilize(train: Train, short_lr: float) -> float:
    """Return the highest lower rate that a single worker and full runs tolerate."""
    rates = [short_lr / 2.0**move for move in range(1, MAX_MOVES + 1)]
    for lr in rates:
        if not _suits_one_worker(train, lr, short_lr):
            continue
        if _worst_loss(train, lr, 1) <= _worst_loss(train, 2 * lr, SHORT_FRACTION):
            return lr
    return min(rates, key=lambda lr: _worst_loss(train, lr, 1))


def _suits_one_worker(train: Train, lr: float, short_lr: float) -> bool:
    """Return whether one worker alone learns well, or no better at half the rate."""
    for seed, short in enumerate(_train_seeds(train, short_lr, SHORT_FRACTION)):
        alone = train(lr, 1, seed, is_alone=True)
        if alone.final <= (short.initial + short.final) / 2:
            continue
        if not alone.has_fallen:
            return False
        if train(lr / 2, 1, seed, is_alone=True).final < alone.final:
            return False
    return True


def _choose_target(short: Sequence[LossCurve], full: Sequence[LossCurve]) -> float:
    """Return a loss that is neither close to the final one nor met at the start."""
    floor = find_floor(full)
    fall = min(curve.initial - curve.final for curve in full)
    short_loss = max(curve.final for curve in short)
    attainable = max(short_loss, floor + FLOOR_MARGIN * fall)
    early = min(curve.early for curve in full)
    # On a plateau the two limits conflict, and a reachable target matters more.
    hardest = min(short_loss, floor + FLOOR_MARGIN * fall)
    target = max(min(attainable, early), hardest, floor + MIN_FLOOR_MARGIN * fall)
    decimals = 1 - math.floor(math.log10(target - floor))
    return round(target, decimals)


def _read_target(full: Sequence[LossCurve], progress: float) -> float:
    """Return the worst loss at a fraction of the runs, but above their final ones."""
    floor = find_floor(full)
    fall = min(curve.initial - curve.final for curve in full)
    loss = max(float(np.interp(progress, c.progress, c.losses)) for c in full)
    target = max(loss, floor + MIN_FLOOR_MARGIN * fall)
    return round(target, 1 - math.floor(math.log10(target - floor)))


def _fit_budget(train: Train, lr: float, factors: Sequence[int]) -> Choice:
    """Return the shortest budget in whose first half the study's target is met."""
    for factor in factors:
        curves = _train_seeds(train, lr, factor)
        latest = max(curve.reached_at for curve in curves)
        if latest <= 0.5:
            break
    if math.isfinite(latest):
        return Choice(lr, None, factor)
    loss = max(curve.final for curve in curves)
    longer = f" even with {factor} times the budget" if factor > 1 else ""
    warning = (
        f"all-reduce misses measure.target{longer}, and ends at a loss of {loss:.3g}: "
        "remove the target to have one chosen, or set a larger study.budget"
    )
    return Choice(lr, None, warning=warning)


def _explain_failure(
    train: Train, given_lr: float | None, full: Sequence[LossCurve]
) -> str:
    """Blame the user's rate if another one works, and otherwise the problem."""
    if given_lr:
        lr = _stabilize(train, _search_rate(train))
        if all(curve.has_fallen for curve in _train_seeds(train, lr, 1)):
            has_risen = given_lr > lr and any(c.final > c.initial for c in full)
            return (
                f"all-reduce {'diverges' if has_risen else 'does not learn'} at "
                f"optimizer.lr = {given_lr:g}, so there can be no winner: remove that "
                f"key, and the pilot uses {lr:.3g}"
            )
    return (
        "the loss does not fall at any learning rate: check the labels and the loss, "
        "or set a larger study.budget"
    )
