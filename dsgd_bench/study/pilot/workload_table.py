"""A workload's table of searches: derived from all-reduce, and corrected where used.

All-reduce is searched at every doubling of the reference's global batch that the study
needs. Every other search is first derived from it. Up to 8 ranks, one run checks that
rate. Above, a search at the largest size corrects it, and the sizes between get a part
of the correction. An algorithm without shipped searches is searched at any size.

With Adam, a search on one seed often finds a lucky rate, which is too high for others.
Up to 8 workers, revision 2 therefore derives all rates from the reference's search:
all-reduce's grows with the square root of the global batch, and its rivals' with the
fourth root.

A result is never replaced, and only a larger size adds one. Adding algorithms or sizes
to a folder therefore changes no other trial.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from typing import NamedTuple

import numpy as np
from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS, BASELINE
from dsgd_bench.config.cells import forms, open_forms, searches
from dsgd_bench.config.cells.protocols import SMALL_RATIO, Search
from dsgd_bench.spec.trial import AlgorithmSpec, Study, Trial
from dsgd_bench.study import plan
from dsgd_bench.study.pilot import (
    derived_searches,
    other_searches,
    record,
    workload_search,
)
from dsgd_bench.study.pilot.derived_searches import count_batches
from dsgd_bench.study.pilot.other_searches import CHECKED_ACCUMULATION, CHECKED_RANKS
from dsgd_bench.study.pilot.runs import PilotRuns

DOUBLINGS = (1, 2, 4, 8, 16, 32, 64)
"""The sizes and accumulations in the table, besides those of the study's trials."""

SEARCHED_ACCUMULATION = 2
"""The accumulation at which a form for large messages is searched."""

MAX_DERIVED_DOUBLINGS = 3
"""Doublings of the reference's global batch beyond which Adam's rate stays constant."""

MIN_SAVED_STEPS = 0.2
"""A doubling that saves a smaller fraction of the steps is beyond the critical batch,
at which it saves a quarter. The best rate then hardly grows."""

RIVAL_RATE_FACTOR = 0.8
"""A rival's highest rate of Adam at the reference's batch, over all-reduce's."""


@dataclass(frozen=True)
class RateTask:
    """A search with provisional settings that is to be run or checked; its record."""

    runs: PilotRuns
    search: Search
    trial: Trial
    path: Path
    is_search: bool = True

    def run(self) -> Search:
        """Return the search with its final settings."""
        if not self.is_search:
            return workload_search.check_search(self.runs, self.search, self.trial)
        grows = self.search.kind == BASELINE
        return workload_search.run_search(
            self.runs, self.search, self.trial, grows=grows
        )


Settle = Callable[[RateTask], Search | None]
"""Returns the result of a task that has none stored; None if there is none."""


class Form(NamedTuple):
    """The searches that share a correction; `settings` is their `Search.protocol`."""

    kind: str
    settings: str
    is_large: bool
    is_search: bool


def derive_searches(
    study: Study, runs: PilotRuns, first: Search, folder: Path, settle: Settle
) -> list[Search]:
    """Return a study's searches, given all-reduce's `first` on the reference size."""
    kind, most = runs.reference.optimizer.kind, runs.largest_size
    trials = [
        trial
        for trial in open_forms.unfold(study.trials)
        if searches.takes_pilot_search(trial, kind) and trial.mpi_ranks <= most
    ]
    pilot = _SearchPilot(runs, trials, folder, settle, [first])
    searched = [trial for trial in trials if not _is_derived(runs, trial.ranks)]
    batches = _count_most_batches(study, searched)
    # The runs on few ranks come first, because `submit` gives them a smaller job.
    pilot.search_baselines(min(batches, runs.most_narrow_batches))
    pilot.settle_rivals(is_search=False)
    pilot.search_baselines(batches)
    pilot.settle_rivals(is_search=True)
    return pilot.list_searches()


def _is_derived(runs: PilotRuns, workers: int) -> bool:
    """Return whether a size takes its rates from the reference's search alone."""
    return runs.uses_adam_rules and workers <= CHECKED_RANKS


def _count_most_batches(study: Study, trials: Sequence[Trial]) -> int:
    """Return the largest global batch; the searches may select other accumulations."""
    options, batches = forms.read_options(study.tables), [1]
    for trial in trials:
        count = trial.compute.accumulation
        if options and (count > 1 or trial.cell.table or trial.slowdown.ranks):
            count = max(count, *options.accumulation)
        batches.append(trial.mpi_ranks * count)
    return max(batches)


@dataclass
class _SearchPilot:
    """The state of `derive_searches`; `baselines` are all-reduce's searches so far."""

    runs: PilotRuns
    trials: Sequence[Trial]
    folder: Path
    settle: Settle
    baselines: list[Search]

    def __post_init__(self) -> None:
        self._table = self.runs.protocol.read_searches()
        self._results: dict[Form, list[Search]] = {}
        self._derived_baselines = self._derive_baselines(self.baselines[0])
        for search in self._read(self._locate(BASELINE)):
            if self._is_saturated():  # a full sweep's searches change no contender's id
                break
            self.baselines.append(search)

    def _is_saturated(self) -> bool:
        """Return whether the contenders can do without a search of a larger batch."""
        options = forms.read_options(self.runs.tables)
        if not (options and options.contenders) or len(self.baselines) < 2:
            return False
        if count_batches(self.baselines[-1]) < self.runs.most_narrow_batches:
            return False  # these searches are cheap, and one seed may mislead
        smaller, larger = (x.epochs / count_batches(x) for x in self.baselines[-2:])
        return larger > (1 - MIN_SAVED_STEPS) * smaller

    def _derive_baselines(self, first: Search) -> list[Search]:
        """Return `first` and its doublings, each with √2 times the previous rate."""
        derived = [first]
        for _ in range(MAX_DERIVED_DOUBLINGS):
            batches = 2 * count_batches(derived[-1])
            search = self._derive_from(derived, BASELINE, "", 1, batches, 0.0)
            derived.append(structs.replace(search, lr=math.sqrt(2) * search.lr))
        return derived

    def search_baselines(self, most_batches: int) -> None:
        """Search all-reduce until a search is near a global batch."""
        runs = self.runs
        while math.sqrt(2) * count_batches(self.baselines[-1]) < most_batches:
            if self._is_saturated():
                return
            batches = 2 * count_batches(self.baselines[-1])
            search = self._derive_from(self.baselines, BASELINE, "", 1, batches, 0.0)
            trial, path = runs.build_baseline(batches), self._locate(BASELINE)
            self.baselines.append(
                self.settle(RateTask(runs, search, trial, path)) or search
            )

    def settle_rivals(self, *, is_search: bool) -> None:
        """Search or check each form at its largest size, unless a larger one was."""
        largest: dict[Form, Trial] = {}
        for trial in sorted(self.trials, key=lambda x: (x.ranks, -x.step_batch)):
            form = self._find_form(trial)
            is_larger = form not in largest or trial.ranks > largest[form].ranks
            if form and form.is_search == is_search and is_larger:
                largest[form] = trial
        for form, trial in sorted(largest.items(), key=lambda pair: pair[0]):
            results = self._read_results(form)
            is_open = all(result.ranks < trial.ranks for result in results)
            if is_open and (result := self.settle(self._build_task(form, trial))):
                results.append(result)

    def list_searches(self) -> list[Search]:
        """Return a search for each algorithm, size, accumulation and transfer ratio."""
        cells = {(trial.ranks, trial.step_rank_batches) for trial in self.trials}
        cells.update(product(DOUBLINGS, DOUBLINGS[:-1]))
        if self.runs.uses_adam_rules:  # the rate also depends on the number of workers
            baseline_cells = cells
        else:
            baseline_cells = {(1, ranks * count) for ranks, count in cells}
        table = [
            self._derive(BASELINE, "", ranks, count, 0.0)
            for ranks, count in sorted(baseline_cells)
        ]
        for kind, settings in sorted(set(map(_identify, self.trials))):
            for ranks, count in sorted(cells) if kind != BASELINE else ():
                for ratio in self._list_ratios(kind, settings, count):
                    search = self._derive(kind, settings, ranks, count, ratio)
                    table.append(self._correct(search))
        return table

    def _list_sources(self, kind: str, settings: str) -> list[Search]:
        """Return an algorithm's shipped searches; an added one gets all-reduce's."""
        if not settings:
            return [search for search in self._table if search.kind == kind]
        ratios = [SMALL_RATIO]
        if not ALGORITHMS[kind].synchronous:
            ratios.append(searches.ASSUMED_RATIOS[SEARCHED_ACCUMULATION])
        return [
            structs.replace(search, kind=kind, transfer_ratio=ratio)
            for search, ratio in product(self._list_sources(BASELINE, ""), ratios)
        ]

    def _list_ratios(self, kind: str, settings: str, count: int) -> list[float]:
        sources = self._list_sources(kind, settings)
        fitting = [
            search for search in sources if search.accumulation == count
        ] or sources
        return sorted({search.transfer_ratio for search in fitting})

    def _derive(
        self, kind: str, settings: str, ranks: int, count: int, ratio: float
    ) -> Search:
        """Return a search before its correction; see `_identify` for `settings`."""
        is_derived = _is_derived(self.runs, ranks)
        baselines = self._derived_baselines if is_derived else self.baselines
        search = self._derive_from(baselines, kind, settings, ranks, count, ratio)
        if is_derived and kind != BASELINE:
            first = baselines[0]
            growth = ranks * count / count_batches(first)
            limit = RIVAL_RATE_FACTOR * first.lr * growth**0.25
            search = structs.replace(search, lr=min(search.lr, limit))
        return _start_added_search(search, settings) if settings else search

    def _derive_from(
        self,
        baselines: Sequence[Search],
        kind: str,
        settings: str,
        ranks: int,
        count: int,
        ratio: float,
    ) -> Search:
        """Scale the nearest shipped search to a cell, and to all-reduce's searches."""
        sources = self._list_sources(kind, settings)
        sources = [search for search in sources if search.transfer_ratio == ratio]
        if kind != BASELINE and not settings:
            sources = [
                search for search in sources if search.accumulation == count
            ] or sources
        shipped = derived_searches.find_nearest(sources, ranks * count)
        growth = ranks * count / count_batches(shipped)
        resized = structs.replace(
            shipped,
            ranks=ranks,
            accumulation=count,
            lr=shipped.lr * min(growth, 1),
            epochs=shipped.epochs * max(growth, 1),
            budget=shipped.budget * max(growth, 1),
        )
        optimizer, protocol = self.runs.reference.optimizer, self.runs.protocol
        return derived_searches.derive(resized, baselines, optimizer, protocol)

    def _classify(self, search: Search) -> Form | None:
        """Return the form of a search, unless it needs no correction."""
        facts, options = ALGORITHMS[search.kind], forms.read_options(self.runs.tables)
        if search.kind == BASELINE or facts.control:
            return None
        if options and options.contenders:  # only they are searched, after the probes
            return None
        is_search = bool(search.protocol) or search.ranks > CHECKED_RANKS
        is_large = search.transfer_ratio > SMALL_RATIO or not self._has_plain_form(
            search
        )
        is_large |= search.accumulation > 1 and not is_search
        if search.ranks <= 2 and not is_search:
            return None
        return Form(search.kind, search.protocol, is_large, is_search)

    def _has_plain_form(self, search: Search) -> bool:
        return any(
            x.ranks == 1 for x in self._list_sources(search.kind, search.protocol)
        )

    def _find_form(self, trial: Trial) -> Form | None:
        kind, settings = _identify(trial)
        if kind == BASELINE or trial.cell.is_per_node:
            return None
        count = trial.step_rank_batches
        candidates = [
            self._derive(kind, settings, trial.ranks, count, ratio)
            for ratio in self._list_ratios(kind, settings, count)
        ]
        # The simulator's or the machine's links are not known yet.
        is_large = trial.cell.table == "large_messages" or trial.slowdown.links.label
        search = (
            candidates[-1]
            if is_large
            else searches.find_pilot_search(trial, candidates)
        )
        return self._classify(search) if search else None

    def _build_task(self, form: Form, trial: Trial) -> RateTask:
        count = 1
        if form.is_large:
            count = SEARCHED_ACCUMULATION if form.is_search else CHECKED_ACCUMULATION
        if not forms.choose_accumulations(self.runs.tables):
            count = trial.compute.accumulation
        count *= trial.ranks_per_worker
        candidates = [
            self._derive(form.kind, form.settings, trial.ranks, count, ratio)
            for ratio in self._list_ratios(form.kind, form.settings, count)
        ]
        reaching = [
            search for search in candidates if search.epochs < math.inf
        ] or candidates[:1]
        search = reaching[-1] if form.is_large else candidates[0]
        if trial.origins["budget"] == "written":
            steps = plan.estimate_cost(trial).max_steps or 0
            epochs = steps * trial.ranks * trial.step_batch / self.runs.problem.samples
            search = structs.replace(search, budget=epochs or search.budget)
        built = self.runs.build_from_search(
            search, self._build_algorithm(form, trial), trial
        )
        return RateTask(self.runs, search, built, self._locate(*form), form.is_search)

    def _build_algorithm(self, form: Form, trial: Trial) -> AlgorithmSpec:
        if form.settings:
            return other_searches.without_form(trial)
        return other_searches.build_algorithm(form.kind, self.runs.protocol)

    def _correct(self, search: Search) -> Search:
        """Return a search with the factors by which its form's results differ."""
        form = self._classify(search)
        results = self._read_results(form) if form else []
        if form and not form.is_search:
            results = [result for result in results if result.ranks >= search.ranks][:1]
        if not (form and results):
            return search
        sizes, rates, budgets = [], [], []
        if form.is_search and not form.settings:
            sizes, rates, budgets = [CHECKED_RANKS], [1.0], [1.0]
        for result in results:
            cell = result.ranks, result.accumulation, result.transfer_ratio
            before = self._derive(search.kind, search.protocol, *cell)
            sizes.append(result.ranks)
            rates.append(result.lr / before.lr)
            budgets.append(max(1.0, result.budget / before.budget))

        def interpolate(factors: list[float]) -> float:
            logarithms = np.log(sizes), np.log(factors)
            return math.exp(np.interp(math.log(search.ranks), *logarithms))

        lr, growth = search.lr * interpolate(rates), interpolate(budgets)
        return structs.replace(
            search, lr=lr, budget=search.budget * growth, epochs=search.epochs * growth
        )

    def _read_results(self, form: Form) -> list[Search]:
        if form not in self._results:
            self._results[form] = self._read(self._locate(*form))
        return self._results[form]

    def _locate(self, *keys: object) -> Path:
        return record.locate(self.folder, [self.runs.reference], list(map(str, keys)))

    @staticmethod
    def _read(path: Path) -> list[Search]:
        stored = record.read(path)
        return list(stored.searches) if stored else []


def _start_added_search(baseline: Search, settings: str) -> Search:
    """Return an added algorithm's first guess: a lower rate and a larger budget.

    Only a shipped search has a protocol. An added algorithm uses that stored field for
    its `settings`, by which `searches.find_pilot_search` matches it with its trials.
    """
    return structs.replace(
        baseline,
        lr=other_searches.START_RATE_FACTOR * baseline.lr,
        budget=other_searches.BUDGET_FACTORS[0] * baseline.budget,
        protocol=settings,
    )


def _identify(trial: Trial) -> tuple[str, str]:
    """Return the kind of a trial's searches, and the settings of an added algorithm."""
    if searches.is_added(trial):
        return trial.algorithm.kind, searches.identify_settings(trial)
    return searches.find_search_kind(trial), ""
