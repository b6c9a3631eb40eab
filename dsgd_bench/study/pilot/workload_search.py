"""The searches of a workload's pilot, whose runs are too expensive for a grid.

Every search tries three rates on one seed, and goes on while the best is at an edge.
A run ends once it can no longer beat the best one.
"""

import inspect
import math
from collections.abc import Callable, Sequence
from functools import partial

from msgspec import structs

from dsgd_bench.algorithms import BASELINE
from dsgd_bench.config.cells import resolve
from dsgd_bench.config.cells.protocols import Search
from dsgd_bench.plugins import loader
from dsgd_bench.spec.trial import BudgetSpec, Trial
from dsgd_bench.study.pilot import baseline, derived_searches, rules
from dsgd_bench.study.pilot.rate_search import climb, cut_short
from dsgd_bench.study.pilot.runs import PilotRuns
from dsgd_bench.study.search_runs import FIRST_SEARCH_SEED
from dsgd_bench.study.stacked.curves import Curve
from dsgd_bench.study.stacked.grid_search import HOLD_FACTOR, GridResult, Outcome
from dsgd_bench.study.stacked.problem import RunSettings

TIE = 0.03
"""A lower rate that needs only this much more is chosen, because it is safer."""

TARGET_SEEDS, HALVINGS = 4, 3

ADAM_START, COARSE_RATIO = 1e-3, 4.0
"""PyTorch's default rate of Adam, and the ratio of the rates that are tried from it."""


def search_baseline(runs: PilotRuns, *, has_budget: bool) -> baseline.Baseline | None:
    """Choose the target, and search all-reduce on the reference size.

    The result and the errors are those of `baseline.search_baseline`.
    """
    reference, budget = runs.reference, runs.budget_epochs
    batches = reference.ranks * reference.compute.accumulation
    momentum = derived_searches.find_momentum(
        batches, reference.optimizer, runs.protocol
    )
    lr = _minimize_loss(runs, batches, momentum)
    target, warning, is_on_plateau = None, "", False
    if not reference.measure.has_target:
        for _ in range(rules.MAX_MOVES):
            settings = [RunSettings(lr, momentum, seed) for seed in list_seeds(runs)]
            curves = runs.train_baseline(batches, budget, settings)
            full = [runs.to_loss_curve(curve, budget) for curve in curves]
            if all(curve.has_fallen for curve in full):
                break
            lr /= 2
        else:
            return None
        if not has_budget:
            rules.reject_trivial(full)
        interval = runs.target_epochs / baseline.MEDIAN_INTERVALS
        target = baseline.choose_target(curves, interval, rules.find_floor(full))
        is_on_plateau = rules.is_on_plateau(full, runs.target_epochs / budget)
        warning = rules.doubt_task(full, runs.compute_guess_loss())
        runs = runs.with_target(target)
    start = structs.replace(guess_first_search(runs), lr=lr)
    first = run_search(runs, start, runs.build_baseline(batches), grows=not has_budget)
    if not first.has_reached_target:
        return None
    return baseline.Baseline(target, [first], warning, is_on_plateau)


def guess_first_search(runs: PilotRuns) -> Search:
    """Return all-reduce's search on the reference size, with provisional settings."""
    batches = runs.reference.ranks * runs.reference.compute.accumulation
    optimizer = runs.reference.optimizer
    return structs.replace(
        derived_searches.find_shipped_baseline(batches, runs.protocol),
        ranks=1,
        accumulation=batches,
        momentum=derived_searches.find_momentum(batches, optimizer, runs.protocol),
        budget=runs.budget_epochs,
        epochs=runs.target_epochs,
        protocol="",
    )


def list_seeds(runs: PilotRuns) -> list[int]:
    """Return the seeds of the runs that give the target, but no rate.

    A seed that the workload receives may determine its data, and their lowest loss.
    """
    seeds = runs.list_seeds(TARGET_SEEDS, TARGET_SEEDS)
    if "seed" in _read_parameters(runs.reference.problem.settings.get("workload")):
        seeds[-1] = runs.reference.seed
    return seeds


def find_own_rate(trial: Trial) -> float | None:
    """Return the default of ``lr`` in the user's optimizer function or class."""
    parameter = _read_parameters(trial.optimizer.kind).get("lr")
    default = parameter.default if parameter else None
    return default if isinstance(default, float) and 0 < default < math.inf else None


def find_start(runs: PilotRuns, find_loss: Callable[[float], float]) -> float | None:
    """Return the user's rate, or the best one near Adam's usual rates.

    It is None for another optimizer, and for a pilot of the first revision.
    """
    if runs.is_revised and (own := find_own_rate(runs.reference)):
        return own
    if not runs.uses_adam_rules:
        return None
    losses = climb(find_loss, ADAM_START, COARSE_RATIO)
    return min(sorted(losses), key=losses.__getitem__)


def _read_parameters(name: str | None) -> dict[str, inspect.Parameter]:
    if not (name and loader.is_pinned(name)):
        return {}
    return dict(inspect.signature(loader.load(name)).parameters)


def count_coarse_epochs(runs: PilotRuns) -> float:
    """Return the length of the runs that find the rate's order of magnitude."""
    return runs.target_epochs * min(1, resolve.TARGET_STEPS / runs.planned_steps)


def _minimize_loss(runs: PilotRuns, batches: int, momentum: float) -> float:
    """Return the rate with the lowest loss after the steps to the target."""
    runs = runs.with_target(None)

    def list_losses(epochs: float, rates: list[float]) -> list[float]:
        settings = [RunSettings(lr, momentum, FIRST_SEARCH_SEED) for lr in rates]
        return [c.losses[-1] for c in runs.train_baseline(batches, epochs, settings)]

    def find_best(exact: Sequence[float]) -> float:
        rates = [float(f"{lr:.3g}") for lr in exact]  # as in `climb`, which reuses runs
        losses = list_losses(count_coarse_epochs(runs), rates)
        return rates[losses.index(min(losses))]

    coarse_epochs = count_coarse_epochs(runs)
    start = find_start(runs, lambda lr: list_losses(coarse_epochs, [lr])[0])
    if start is None:
        start = find_own_rate(runs.reference) or find_best(rules.COARSE_RATES)
        if math.isclose(start, rules.COARSE_RATES[0], rel_tol=0.01):
            start = find_best([*rules.LOW_RATES, start])
    losses = climb(lambda lr: list_losses(runs.target_epochs, [lr])[0], start)
    return min(sorted(losses), key=losses.__getitem__)


def run_search(runs: PilotRuns, search: Search, trial: Trial, *, grows: bool) -> Search:
    """Return a search with its best rate; if it `grows`, a miss doubles the budget."""
    outcomes: dict[float, Outcome] = {}

    def score(budget: float, lr: float) -> float:
        best = min((outcome.median for outcome in outcomes.values()), default=math.inf)
        curve = _train(runs, trial, search, lr, budget, HOLD_FACTOR * best)
        outcomes[lr] = Outcome(lr, search.momentum, [curve])
        return outcomes[lr].score

    lr = search.lr
    for factor in rules.BUDGET_FACTORS if grows else [1]:
        outcomes.clear()
        scores = climb(partial(score, factor * search.budget), lr)
        lr = min(x for x in scores if scores[x] <= min(scores.values()) + TIE)
        if outcomes[lr].median < math.inf:
            break
    return _summarize(
        runs, search, outcomes[lr], [*outcomes.values()], factor * search.budget
    )


def check_search(runs: PilotRuns, search: Search, trial: Trial) -> Search:
    """Return a search whose rate is halved until its run does not fail."""
    outcomes = []
    for count in range(1 + HALVINGS):
        lr = float(f"{search.lr / 2**count:.3g}")
        curve = _train(runs, trial, search, lr, search.budget, math.inf)
        outcomes.append(Outcome(lr, search.momentum, [curve]))
        is_worse = count and outcomes[-1].score > outcomes[-2].score
        if curve.crossing < math.inf or is_worse:
            break
    best = min(reversed(outcomes), key=lambda outcome: outcome.score)
    return _summarize(runs, search, best, outcomes, search.budget)


def _train(
    runs: PilotRuns,
    trial: Trial,
    search: Search,
    lr: float,
    budget: float,
    limit: float,
) -> Curve:
    """Train with the schedule for `budget` epochs, but for at most `limit`."""
    step = trial.ranks * trial.step_batch / runs.problem.samples
    trial = structs.replace(
        trial,
        budget=BudgetSpec(epochs=budget),
        measure=structs.replace(trial.measure, stop_at_target=bool(trial.network)),
    )
    settings = RunSettings(lr, search.momentum, FIRST_SEARCH_SEED)
    return runs.train_stored(cut_short(trial, limit + 2 * step), [settings])[0]


def _summarize(
    runs: PilotRuns, search: Search, best: Outcome, tried: list[Outcome], budget: float
) -> Search:
    """Return the finished search; a rival's miss gets twice the budget."""
    if best.median < math.inf:
        budget = max(budget, best.budget)
    elif search.kind != BASELINE:
        budget *= 2
    result = GridResult(best, tried, at_edge=False)
    found = runs.summarize(
        search.kind, search.ranks, search.accumulation, result, budget
    )
    return structs.replace(
        found, transfer_ratio=search.transfer_ratio, protocol=search.protocol
    )
