"""The pilot's simulations of algorithms other than all-reduce.

A derived rate is checked on one size, and halved if it diverges. Where gradient noise
limits the rate more than staleness does, the digits' ratio is too cautious, so the
check also tries the next higher rate, up to all-reduce's lr / (1 - momentum).

An algorithm without shipped searches is searched like them. Each result has its own
record, so that adding an algorithm to a study changes no other search.

On the digits, that search has the protocol's target, whichever target the study writes.
If it misses the target, the algorithm is untuned.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS, BASELINE
from dsgd_bench.config.cells import formula, open_forms, searches
from dsgd_bench.config.cells.protocols import SMALL_RATIO, Protocol, Search, find_for
from dsgd_bench.spec import communication
from dsgd_bench.spec.own_batch import ACCUMULATION
from dsgd_bench.spec.trial import AlgorithmSpec, BudgetSpec, Study, Trial
from dsgd_bench.study.pilot import derived_searches
from dsgd_bench.study.pilot.runs import PilotRuns
from dsgd_bench.study.stacked import grid_search
from dsgd_bench.study.stacked.curves import Curve
from dsgd_bench.study.stacked.grid_search import GridResult, Outcome
from dsgd_bench.study.stacked.problem import RunSettings
from dsgd_bench.study.stacked.runs import can_stack, check_mixing, train

CHECKED_RANKS, CHECKED_ACCUMULATION = 8, 4
"""The size of a check, and its accumulation for the forms of large messages."""

CHECKED_SEEDS, HALVINGS = 8, 3

MIN_RAISE, MIN_GAIN = 1.2, 0.05
"""The least factor by which a check raises a rate, and the score it must save."""

MAX_SEARCHED_RANKS, MAX_DILUTED_RANKS = 64, 256
"""The largest size of a search; the rate of the diluted digits grows further."""

START_RATE_FACTOR, BUDGET_FACTORS = 0.7, (1.5, 4.0)
"""An added algorithm's first rate and its budgets, as multiples of all-reduce's."""


@dataclass(frozen=True)
class SearchTask:
    """A provisional search, its trial, and the limit of a checked rate."""

    runs: PilotRuns
    search: Search
    trial: Trial
    highest_lr: float = 0.0

    @property
    def is_search(self) -> bool:
        """Whether the search is an added algorithm's, and not a derived one."""
        return bool(self.search.protocol)

    def estimate_seconds(self) -> float | None:
        """Return the typical CPU time."""
        if self.is_search:
            simulations, runs = (5, 60) if self._is_stacked else (18, 18)
        else:
            simulations, runs = 1, 2 * CHECKED_SEEDS if self._is_stacked else 1
        return self.runs.estimate_stacks(self.trial, simulations, runs)

    def run(self) -> Search:
        """Return the search with its final settings."""
        result, budget = self._search() if self.is_search else self._check()
        if result.best.median < math.inf:
            budget = max(budget, result.best.budget)
        search = self.search
        found = self.runs.summarize(
            search.kind, search.ranks, search.accumulation, result, budget
        )
        return structs.replace(
            found, transfer_ratio=search.transfer_ratio, protocol=search.protocol
        )

    @property
    def _is_stacked(self) -> bool:
        return can_stack(self.trial, self.runs.problem)

    def _check(self) -> tuple[GridResult, float]:
        """Take the rate with the fewest failures; a raised one must also be faster.

        A rate gets twice the seeds unless the next higher one is known to be stable.
        """
        lr, momentum = self.search.lr, self.search.momentum
        may_raise = self.runs.is_stacked and self.highest_lr >= MIN_RAISE * lr
        higher = min(grid_search.RATE_RATIO * lr, self.highest_lr)
        rates = [lr, higher] if may_raise else [lr]
        seeds = self.runs.list_seeds(CHECKED_SEEDS, 1)

        def find_end(curves: Sequence[Curve]) -> float:
            return _find_end_of_check(curves[: len(seeds)])

        runs = [RunSettings(rate, momentum, seed) for rate in rates for seed in seeds]
        simulate = partial(train, self.trial, expected=self.search.epochs)
        curves = iter(simulate(runs, find_end=find_end))
        outcomes = [
            Outcome(rate, momentum, [next(curves) for _ in seeds]) for rate in rates
        ]
        best, raised = outcomes[0], outcomes[-1]
        is_near_edge = not may_raise or _count_failures(raised)[0]
        if self.runs.is_stacked and is_near_edge and not any(_count_failures(best)):
            seeds = self.runs.list_seeds(2 * CHECKED_SEEDS, 1)
            runs = [RunSettings(lr, momentum, seed) for seed in seeds[CHECKED_SEEDS:]]
            best.curves.extend(simulate(runs, find_end=_find_end_of_check))
        if any(_count_failures(best)):
            halved = [(lr / 2**count, momentum) for count in range(1, 1 + HALVINGS)]
            outcomes += grid_search.compare(simulate, halved, seeds)
            best = min([best, *outcomes[-HALVINGS:]], key=_count_failures)
        elif math.inf not in raised.crossings and raised.score < best.score - MIN_GAIN:
            best = raised
        budget = self.search.budget * (2 if best.median == math.inf else 1)
        return GridResult(best, outcomes, at_edge=False), budget

    def _search(self) -> tuple[GridResult, float]:
        start = self.search.lr, self.search.momentum
        seeds = self.runs.list_seeds(8 if self._is_stacked else 2, 2)
        split = math.ceil(len(seeds) / 4)
        momenta = grid_search.MOMENTA if self.trial.optimizer.kind == "sgd" else (0.0,)
        may_mix = check_mixing(
            self.trial, RunSettings(start[0] / 4, start[1], seeds[0])
        )
        for factor in BUDGET_FACTORS:
            budget = self.search.budget * factor / BUDGET_FACTORS[0]
            trial = structs.replace(self.trial, budget=BudgetSpec(epochs=budget))
            simulate = partial(train, trial, may_mix=may_mix)
            result = grid_search.search_grid(
                simulate, start, seeds[:split], seeds[split:], momenta
            )
            start = result.best.lr, result.best.momentum
            if result.best.median < math.inf:
                break
        return result, budget


def _find_end_of_check(curves: Sequence[Curve]) -> float:
    if any(curve.losses and curve.losses[-1] == math.inf for curve in curves):
        return 0.0
    return max(curve.crossing for curve in curves)


def _count_failures(outcome: Outcome) -> tuple[int, int]:
    """Return the diverged runs, and the misses beyond those that chance explains."""
    diverged = sum(curve.has_diverged for curve in outcome.curves)
    missed = outcome.crossings.count(math.inf) - len(outcome.curves) // 8
    return diverged, max(0, missed)


def list_tasks(
    study: Study, runs: PilotRuns, derived: Sequence[Search]
) -> list[SearchTask]:
    """Return the checks and searches for a study; `derived` is empty for the digits."""
    protocol = runs.protocol
    baselines = [r for r in derived or protocol.read_searches() if r.kind == BASELINE]
    tasks = {}
    for trial in open_forms.unfold(study.trials):
        if not searches.takes_pilot_search(trial, runs.reference.optimizer.kind):
            continue
        if searches.is_added(trial):
            search, algorithm = (
                _guess_added_search(trial, baselines),
                without_form(trial),
            )
        else:
            nearest = searches.find_search(trial, protocol, derived)
            if not (nearest and (checked := find_checked_search(nearest, derived))):
                continue
            search, algorithm = checked, build_algorithm(checked.kind, protocol)
        if (
            search not in tasks
            and search.ranks * trial.rank_batch <= runs.problem.samples
        ):
            highest_lr = derived_searches.match_baseline(search, baselines)
            tasks[search] = SearchTask(
                runs, search, runs.build_from_search(search, algorithm), highest_lr
            )
    return list(tasks.values())


def find_checked_search(search: Search, derived: Sequence[Search]) -> Search | None:
    """Return the search whose check holds for `search`, if it needs one."""
    facts = ALGORITHMS[search.kind]
    if search.kind == BASELINE or facts.control or search.ranks <= 2:
        return None
    own = [other for other in derived if other.kind == search.kind]
    has_plain_form = any(other.ranks == 1 for other in own)
    is_plain = (
        has_plain_form
        and search.accumulation == 1
        and search.transfer_ratio <= SMALL_RATIO
    )
    form = CHECKED_RANKS, 1 if is_plain else CHECKED_ACCUMULATION
    matching = [other for other in own if (other.ranks, other.accumulation) == form]
    reaching = [other for other in matching if other.epochs < math.inf]
    choose = min if is_plain else max
    return choose(reaching, key=lambda other: other.transfer_ratio, default=None)


def apply_checks(
    derived: Sequence[Search], results: dict[Search, Search]
) -> list[Search]:
    """Return the searches with the factors by which checks changed rates and budgets.

    A raise holds only up to the checked size and accumulation.
    """
    corrected, baselines = [], [search for search in derived if search.kind == BASELINE]
    for search in derived:
        lr, budget = search.lr, search.budget
        if (before := find_checked_search(search, derived)) and before in results:
            limit = lr
            if (
                search.ranks <= before.ranks
                and search.accumulation <= before.accumulation
            ):
                limit = max(lr, derived_searches.match_baseline(search, baselines))
            lr = min(limit, lr * results[before].lr / before.lr)
            budget *= results[before].budget / before.budget
        corrected.append(structs.replace(search, lr=lr, budget=budget))
    return corrected


def _guess_added_search(trial: Trial, baselines: Sequence[Search]) -> Search:
    ranks, count = min(trial.ranks, MAX_SEARCHED_RANKS), trial.compute.accumulation
    if find_for(trial).has_formula:
        ranks = min(trial.ranks, MAX_DILUTED_RANKS)
        baseline = formula.derive_at_size(trial, BASELINE, ranks, count)
    else:
        baseline = derived_searches.find_nearest(
            baselines, ranks * trial.step_rank_batches
        )
    ratio = SMALL_RATIO
    if trial.compute.parameters:
        ratio = searches.ASSUMED_RATIOS.get(count, searches.SLOWEST_RATIO)
    return structs.replace(
        baseline,
        kind=trial.algorithm.kind,
        ranks=ranks,
        accumulation=trial.step_rank_batches,
        transfer_ratio=ratio * trial.ranks_per_worker,
        lr=START_RATE_FACTOR * baseline.lr,
        budget=BUDGET_FACTORS[0] * baseline.budget,
        protocol=searches.identify_settings(trial),
    )


def build_algorithm(kind: str, protocol: Protocol) -> AlgorithmSpec:
    """Return an algorithm with the settings of its shipped searches."""
    facts = ALGORITHMS[kind]
    settings = {key: default for key, (_, default) in facts.settings.items()}
    return AlgorithmSpec(kind, settings | protocol.settings.get(kind, {}), facts.rule)


def without_form(trial: Trial) -> AlgorithmSpec:
    """Return a trial's algorithm without its accumulation and its width."""
    settings = dict(trial.algorithm.settings)
    for key in (ACCUMULATION, communication.KEY):
        settings.pop(key, None)
    return structs.replace(trial.algorithm, settings=settings)
