"""The sweep's pilot: a target, and all-reduce's rate and budget at each global batch.

1. The rate with the lowest loss on the reference size gives the target: the median loss
   after 160 steps, eased until every seed meets it well within the budget.
2. Each global batch gets the rate with the fewest epochs to that target.

A rate is scored together with its neighbors, which keeps it away from divergence.

An ``mlp`` searches on 8 to 16 seeds, and gets a budget of 288 steps. Other models
search on one seed and choose the target on four, so their budget is 384 steps. A harder
target that the user wrote makes it up to 8 times as large.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

import numpy as np

from dsgd_bench.algorithms import BASELINE
from dsgd_bench.config.cells.protocols import Search
from dsgd_bench.study.pilot import derived_searches, rules
from dsgd_bench.study.pilot.runs import PilotRuns
from dsgd_bench.study.stacked.curves import Curve
from dsgd_bench.study.stacked.grid_search import (
    MAX_EXTENSIONS,
    RATE_RATIO,
    GridResult,
    Outcome,
    compare,
)
from dsgd_bench.study.stacked.problem import RunSettings

BUDGET_INTERVALS, TIGHT_INTERVALS, MEDIAN_INTERVALS, SLOWEST_INTERVALS = 24, 18, 10, 13
"""Lengths in equal intervals: of the study's budget, of the shorter one that suffices
if many seeds were tried, and until the median and the slowest seed meet the target."""

EXPECTED_BUDGETS = 25
"""Typical work without stacks, in multiples of the study's budget."""

BATCH_FACTORS, STACKED_BATCH_FACTORS = (1, 2, 4, 8), (0.5,)
"""Multiples of the reference's global batch; a smaller one needs more steps."""


@dataclass(frozen=True)
class Baseline:
    """The target unless the study has one, and the searches, the reference's first."""

    target: float | None
    searches: list[Search]
    warning: str = ""
    is_on_plateau: bool = False


def estimate_seconds(runs: PilotRuns) -> float | None:
    """Return the typical duration; None if it cannot be timed here."""
    if runs.is_stacked:
        return runs.estimate_stacks(None, simulations=12, runs=300)
    return runs.estimate_stacks(None, EXPECTED_BUDGETS, EXPECTED_BUDGETS)


def search_baseline(runs: PilotRuns, *, has_budget: bool) -> Baseline | None:
    """Search all-reduce; None if it does not learn, or misses the study's target.

    Raises
    ------
    NoAnswerError
        If the loss is zero after a few steps.
    """
    batches = runs.reference.ranks * runs.reference.compute.accumulation
    intervals = (
        TIGHT_INTERVALS if runs.is_stacked and not has_budget else BUDGET_INTERVALS
    )
    interval = runs.budget_epochs / BUDGET_INTERVALS
    budget = intervals * interval
    if runs.target_steps:
        interval = runs.target_epochs / MEDIAN_INTERVALS
    momentum = derived_searches.find_momentum(
        batches, runs.reference.optimizer, runs.protocol
    )
    lr = _minimize_loss(runs, batches, momentum, MEDIAN_INTERVALS * interval)
    seeds = runs.list_seeds(16, 3)
    if not runs.is_stacked:  # a seed may determine the data, and their lowest loss
        seeds.append(runs.reference.seed)
    for _ in range(rules.MAX_MOVES):
        settings = [RunSettings(lr, momentum, seed) for seed in seeds]
        curves = runs.train_baseline(batches, budget, settings, intervals=intervals)
        full = [runs.to_loss_curve(curve, budget) for curve in curves]
        if all(curve.has_fallen for curve in full):
            break
        lr /= 2
    else:
        return None

    target, warning, expected = None, "", math.inf
    if not runs.reference.measure.has_target:
        if not has_budget:
            rules.reject_trivial(full)
        target = choose_target(curves, interval, rules.find_floor(full))
        warning = rules.doubt_task(full, runs.compute_guess_loss())
        runs, expected = runs.with_target(target), MEDIAN_INTERVALS * interval

    first = _search_batch(
        runs, batches, (lr, momentum), budget, expected, may_grow=not has_budget
    )
    if first.epochs == math.inf:
        return None
    searches = [first]
    for factor in BATCH_FACTORS[1:] + (
        STACKED_BATCH_FACTORS if runs.is_stacked else ()
    ):
        if (count := int(batches * factor)) >= 1:
            guess = derived_searches.guess_baseline(
                count, searches, runs.reference.optimizer, runs.protocol
            )
            start = guess.lr, guess.momentum
            searches.append(
                _search_batch(runs, count, start, guess.budget, guess.epochs)
            )
    return Baseline(target, searches, warning)


def choose_target(curves: Sequence[Curve], interval: float, floor: float) -> float:
    """Return a loss above `floor` that other seeds meet; `interval` is in epochs."""

    def list_losses(intervals: int) -> list[float]:
        return [np.interp(intervals * interval, c.epochs, c.losses) for c in curves]

    fall = min(curve.losses[0] - curve.losses[-1] for curve in curves)
    target = max(
        float(np.median(list_losses(MEDIAN_INTERVALS))),
        float(max(list_losses(SLOWEST_INTERVALS))),
        floor + rules.MIN_FLOOR_MARGIN * fall,
    )
    return round(target, 1 - math.floor(math.log10(target - floor)))


def search_rate(score: Callable[[list[float]], list[float]], start: float) -> float:
    """Return the rate with the lowest score, of which half is that of its neighbors."""
    scores: dict[int, float] = {}

    def find_rate(power: int) -> float:
        return float(f"{start * RATE_RATIO**power:.3g}")

    def smooth(power: int) -> float:
        own = scores[power]
        return 2 * own + scores.get(power - 1, own) + scores.get(power + 1, own)

    best = 0
    for _ in range(1 + MAX_EXTENSIONS):
        powers = [power for power in range(best - 2, best + 3) if power not in scores]
        scores.update(zip(powers, score(list(map(find_rate, powers))), strict=True))
        best = min(sorted(scores), key=smooth)
        if min(scores) < best < max(scores):
            break
    return find_rate(best)


def _minimize_loss(
    runs: PilotRuns, batches: int, momentum: float, epochs: float
) -> float:
    """Return the rate with the lowest loss after some epochs."""
    runs = runs.with_target(None)

    def list_losses(seeds: Sequence[int], rates: Sequence[float]) -> list[float]:
        settings = [RunSettings(lr, momentum, seed) for lr in rates for seed in seeds]
        losses = [c.losses[-1] for c in runs.train_baseline(batches, epochs, settings)]
        return list(np.reshape(losses, (len(rates), -1)).mean(axis=1))

    def find_best(rates: Sequence[float]) -> float:
        return rates[int(np.argmin(list_losses(runs.list_seeds(2, 1), rates)))]

    lr = find_best(rules.COARSE_RATES)
    if lr == rules.COARSE_RATES[0]:
        lr = find_best((*rules.LOW_RATES, lr))
    return search_rate(partial(list_losses, runs.list_seeds(8, 1)), lr)


def _search_batch(
    runs: PilotRuns,
    batches: int,
    start: tuple[float, float],
    budget: float,
    expected: float,
    *,
    may_grow: bool = True,
) -> Search:
    """Search the rate for a number of the workers' batches in each step."""
    lr, momentum = start
    outcomes: dict[float, Outcome] = {}
    seeds = runs.list_seeds(8, 1)

    def score(epochs: float, rates: list[float]) -> list[float]:
        train = partial(runs.train_baseline, batches, epochs, expected=expected)
        settings = [(rate, momentum) for rate in rates]
        outcomes.update(
            zip(rates, compare(train, settings, seeds, hold=1.4), strict=True)
        )
        return [outcomes[rate].score for rate in rates]

    for factor in rules.BUDGET_FACTORS if may_grow else [1]:
        lr = search_rate(partial(score, factor * budget), lr)
        if outcomes[lr].median < math.inf:
            budget = max(factor * budget, outcomes[lr].budget)
            break
    result = GridResult(outcomes[lr], list(outcomes.values()), at_edge=False)
    return runs.summarize(BASELINE, 1, batches, result, budget)
