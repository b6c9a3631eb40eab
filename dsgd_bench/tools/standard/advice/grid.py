"""A benchmark's results, arranged by condition, size of the job and row."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from functools import cached_property
from itertools import chain
from math import inf
from typing import NamedTuple

from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.analysis.aggregation import RunGroup, trial_info
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.job_size import JobSize
from dsgd_bench.analysis.metrics.run_record import RunMetrics, TrialInfo
from dsgd_bench.analysis.standard.trial_kinds import confirms_advice, has_hours
from dsgd_bench.analysis.stats.medians import Interval
from dsgd_bench.config.standard.benchmark_forms import (
    FORMS,
    AlgorithmForm,
    FormKey,
)
from dsgd_bench.io.omission_reason import OmissionReason
from dsgd_bench.spec.benchmark import PILOT_CAUSE
from dsgd_bench.spec.trial import Trial
from dsgd_bench.tools.standard.advice.deployment import AS_MEASURED, Deployment, Scope
from dsgd_bench.tools.standard.advice.rows import (
    UNDISTURBED,
    Situation,
    find_form,
    find_situation,
    is_added,
    sort_conditions,
)
from dsgd_bench.tools.standard.hours.prediction import (
    DAMAGED,
    FAILED,
    VALID,
    find_target,
    predict_hours,
    worker_batch,
)
from dsgd_bench.tools.standard.hours.targets import UNKNOWN_TARGET, Target

UNKNOWN_COST = Interval(inf, inf, inf)


class Objection(Enum):
    """A reason not to advise an entry, however fast it is."""

    NEEDS_SGD = auto()
    UNVERIFIED = auto()
    """The staleness of an added algorithm is assumed, since no trial measured it."""


@dataclass(frozen=True)
class GridEntry:
    """The measured result of one configuration, or the prediction for one option.

    Attributes
    ----------
    rate : float
        Samples per second; 0 without any.
    status, reason : str
        Whether it can be ranked, and why not; see `HoursPrediction`.
    cost : Interval
        The ranked quantity: hours, or in version 1 seconds per useful sample.
    is_estimate : bool
        False if only the interval of `factor` and `cost` is known.
    runs : tuple of RunMetrics
        The runs whose throughput counts.
    remark : str
        What is extrapolated, or in version 1 the source of the factor.
    accumulation, global_batch : int
        Micro-batches per rank, and samples of all ranks, in one step.
    is_derived : bool
        Whether the throughput follows from other trials, and was not measured.
    unseen, spread : float or None
        The statistics of marked gradients on which `factor` rests.
    delay_risk : float
        The factor by which `law.CAUTIOUS_CALIBRATION` raises its cost.
    has_unequal_shares : bool
        Whether the rate assumes that fast ranks process more samples than slow ones.
    """

    form: AlgorithmForm
    rate: float
    config: ConfigSummary | None = None
    status: str = VALID
    reason: str = ""
    factor: Interval | None = None
    cost: Interval = UNKNOWN_COST
    is_estimate: bool = True
    runs: tuple[RunMetrics, ...] = ()
    remark: str = ""
    accumulation: int = 1
    global_batch: int = 0
    ranks_per_worker: int = 1
    is_derived: bool = False
    unseen: float | None = None
    spread: float | None = None
    delay_risk: float = 1.0
    objection: Objection | None = None
    deployment: Deployment = AS_MEASURED
    workers: int = 1
    has_unequal_shares: bool = False
    facts: Algorithm | None = None
    target: Target = UNKNOWN_TARGET

    @property
    def is_usable(self) -> bool:
        """Whether it may be advised."""
        return self.objection is None

    @property
    def is_unconfirmed(self) -> bool:
        """Whether it is derived, although a trial on the same ranks could run it."""
        return self.is_derived and self.deployment.keeps_hosts

    @property
    def is_confirming(self) -> bool:
        """Whether its runs have the changes of a confirming trial."""
        return self.config is not None and confirms_advice(
            self.config.group.first.trial
        )

    @property
    def is_alone(self) -> bool:
        """Whether it is the rival that uses one node, and no algorithm's row."""
        return self.deployment.scope is Scope.ONE_NODE

    @property
    def cautious_cost(self) -> float:
        """The cost by which it is advised."""
        return self.cost.value * self.delay_risk if self.is_usable else inf

    @property
    def row(self) -> str:
        """The name of its row."""
        return self.form.row

    @property
    def all_runs(self) -> tuple[RunMetrics, ...]:
        """The runs of its configuration, including those that do not count."""
        return self.config.group.runs if self.config else ()

    @property
    def is_ranked(self) -> bool:
        """Whether it takes part in the verdict."""
        return self.status == VALID


class Omission(NamedTuple):
    """A trial that did not fit the memory or the time."""

    situation: Situation
    form: AlgorithmForm
    reason: OmissionReason
    trial: TrialInfo


@dataclass(frozen=True)
class ResultGrid:
    """The measurements of one benchmark.

    Attributes
    ----------
    entries : dict
        For each situation, the entries of all forms, the fastest first.
    omitted : tuple of Omission
        The omitted trials, by size.
    is_complete : bool
        Whether every requested trial has ended.
    defeated : frozenset
        The situations and keys of the forms that lost their pilot.
    """

    entries: dict[Situation, list[GridEntry]] = field(default_factory=dict)
    omitted: tuple[Omission, ...] = ()
    is_complete: bool = True
    defeated: frozenset[tuple[Situation, FormKey]] = frozenset()

    @cached_property
    def situations(self) -> list[Situation]:
        """The situations with any trial, by size and then by condition."""
        found = {*self.entries, *(each.situation for each in self.omitted)}
        conditions = sort_conditions(situation.condition for situation in found)
        return sorted(found, key=lambda x: (x.size, conditions.index(x.condition)))

    @cached_property
    def sizes(self) -> list[JobSize]:
        """The sizes, in ascending order."""
        return sorted({each.size for each in self.situations})

    @cached_property
    def conditions(self) -> list[str]:
        """The conditions, beginning with those of the definition."""
        return sort_conditions(situation.condition for situation in self.situations)

    @cached_property
    def rows(self) -> list[str]:
        """The rows of a condition, beginning with those of the definition."""
        found = {entry.row for each in self.entries.values() for entry in each}
        found |= {each.form.row for each in self.omitted}
        order = dict.fromkeys([*(form.row for form in FORMS), *sorted(found)])
        return [row for row in order if row in found]

    def find_trial(self, situation: Situation) -> TrialInfo:
        """Return any trial of a situation, which may have been omitted."""
        for entry in self.entries.get(situation, ()):
            if entry.config:
                return entry.config.group.first.trial
        return next(x.trial for x in self.omitted if x.situation == situation)

    def cells(self, situation: Situation) -> dict[str, GridEntry]:
        """Return each algorithm's row in its best measured form."""
        return self._select_forms(situation, self.entries.get(situation, ()))

    def list_ranked(self, situation: Situation) -> list[GridEntry]:
        """Return the entries that take part in the verdict."""
        return [entry for entry in self.cells(situation).values() if entry.is_ranked]

    def fixed_batch_cells(self, situation: Situation) -> dict[str, GridEntry]:
        """Return each row as it was measured without accumulation."""
        entries = self.entries.get(situation, ())
        return self._select_forms(
            situation, [x for x in entries if x.accumulation == 1]
        )

    def _select_forms(
        self, situation: Situation, entries: Sequence[GridEntry]
    ) -> dict[str, GridEntry]:
        """Return the fastest form of each row, unless a form of it was damaged.

        The single run of a form that lost its pilot comes after the other forms, and a
        form that has failed comes last.
        """
        cells: dict[str, GridEntry] = {}

        def precedence(entry: GridEntry) -> tuple[int, bool, bool, bool]:
            is_defeated = (situation, entry.form.key) in self.defeated
            has_failed = entry.status == FAILED
            return entry.accumulation, entry.is_confirming, has_failed, is_defeated

        for entry in sorted(entries, key=precedence):
            if entry.row not in cells or entry.status == DAMAGED:
                cells[entry.row] = entry
        return cells

    def omitted_rows(self, situation: Situation) -> set[str]:
        """Return the rows of which trials were omitted."""
        return {x.form.row for x in self.omitted if x.situation == situation}

    def rank_throughput(self, size: JobSize) -> float:
        """Return the samples per second of a rank that only computes; 0 if unknown."""
        return self._rank_throughputs.get(size, 0.0)

    @cached_property
    def _rank_throughputs(self) -> dict[JobSize, float]:
        rates: dict[JobSize, float] = {}
        for (_, size), entries in self.entries.items():
            for group in (each.config.group for each in entries if each.config):
                rate = group.median(_gradient_throughput) or 0.0
                rates[size] = max(rates.get(size, 0.0), rate)
        return rates


@dataclass(frozen=True)
class AdvisedGrid(ResultGrid):
    """The measurements, with the `strongest` option of each row in its cell."""

    strongest: dict[Situation, dict[str, GridEntry]] = field(default_factory=dict)

    def cells(self, situation: Situation) -> dict[str, GridEntry]:
        """Return each row in its best option and accumulation, or else unranked."""
        cells = super().cells(situation)
        for row, entry in self.strongest.get(situation, {}).items():
            if not entry.is_alone:
                cells[row] = entry
        return cells

    def list_ranked(self, situation: Situation) -> list[GridEntry]:
        """Return the ranked rows, and one node alone."""
        rows = self.strongest.get(situation, {}).values()
        alone = [entry for entry in rows if entry.is_alone]
        return super().list_ranked(situation) + alone


def assess_config(config: ConfigSummary) -> GridEntry:
    """Return the entry of a configuration, with its predicted hours."""
    trial, found = config.group.first.trial, predict_hours(config.group)
    return GridEntry(
        find_form(trial),
        found.samples_per_second or 0.0,
        config,
        found.status,
        found.reason,
        found.factor,
        found.hours or UNKNOWN_COST,
        runs=found.runs,
        remark=found.extrapolation,
        accumulation=trial.accumulation,
        global_batch=trial.workers * worker_batch(trial) * trial.accumulation,
        ranks_per_worker=trial.ranks_per_worker,
        unseen=found.unseen,
        spread=found.spread,
        workers=trial.workers,
        facts=trial.facts,
        target=find_target(trial),
    )


def arrange_results(
    configs: Sequence[ConfigSummary],
    omitted: Sequence[tuple[Trial, str]],
    assess: Callable[[ConfigSummary], GridEntry],
) -> ResultGrid:
    """Arrange the configurations and the omitted trials of one benchmark."""
    groups = [config.group for config in configs]
    nodes = {group.first.trial.ranks: group.nodes for group in groups if group.nodes}
    arranged: dict[Situation, list[GridEntry]] = {}
    for config in configs:
        trial = config.group.first.trial
        count = config.group.nodes or nodes.get(trial.ranks, 0)
        arranged.setdefault(find_situation(trial, count), []).append(assess(config))
    _join_widths(arranged)
    _unrank_failed_forms(arranged)
    for entries in arranged.values():
        entries.sort(key=lambda entry: (entry.cost, -entry.rate))
    omissions = []
    defeated = _find_discontinued_forms(arranged)
    for spec, text in omitted:
        trial, reason = trial_info(spec, ""), OmissionReason.read(text)
        count = spec.planned_nodes or nodes.get(spec.mpi_ranks, 0)
        situation, form = find_situation(trial, count), find_form(trial)
        if reason.cause == PILOT_CAUSE:
            defeated.add((situation, form.key))
        else:
            omissions.append(Omission(situation, form, reason, trial))
    omissions.sort(key=lambda each: (each.situation.size, each.form.row, each.reason))
    return ResultGrid(arranged, tuple(omissions), defeated=frozenset(defeated))


def _join_widths(arranged: dict[Situation, list[GridEntry]]) -> None:
    """Move the 16-bit trials of an added algorithm into its row."""
    variants = {}
    for entry in chain.from_iterable(arranged.values()):
        if entry.facts and is_added(entry.form) and entry.form.message_bits == 32:
            halved = entry.form.halved()
            variants[halved.kind, halved.key.settings] = halved
    for entries in arranged.values() if variants else ():
        for index, entry in enumerate(entries):
            if form := variants.get((entry.form.kind, entry.form.key.settings)):
                entries[index] = replace(entry, form=form)


def _find_discontinued_forms(
    arranged: dict[Situation, list[GridEntry]],
) -> set[tuple[Situation, FormKey]]:
    """Return the forms that ran only their pilot, while another of their row went on.

    Archives and unfinished jobs have no record of the trials that a pilot has omitted.
    """
    discontinued = set()
    for situation, entries in arranged.items():
        repeats = [
            (entry.form, max(run.trial.repeat for run in entry.all_runs))
            for entry in entries
            if entry.config and has_hours(entry.config.group.first.trial)
            if not entry.is_confirming and situation.condition == UNDISTURBED
        ]
        decided = {form.row for form, last in repeats if last}
        discontinued |= {
            (situation, form.key)
            for form, last in repeats
            if form.row in decided and not last
        }
    return discontinued


def _unrank_failed_forms(arranged: dict[Situation, list[GridEntry]]) -> None:
    """Take a form that has crashed in any trial out of all rankings at that size."""
    failed = {
        (situation.size, entry.form.key)
        for situation, entries in arranged.items()
        for entry in entries
        if not entry.is_confirming
        if any(run.status == "crashed" for run in entry.all_runs)
    }
    for (_, size), entries in arranged.items():
        for index, entry in enumerate(entries):
            if (size, entry.form.key) in failed and entry.status != DAMAGED:
                reason = "a trial of this form has failed"
                entries[index] = replace(
                    entry, status=FAILED, reason=reason, factor=None, cost=UNKNOWN_COST
                )


def median_throughput(group: RunGroup) -> float:
    """Return the median samples per second of a configuration; 0 without any."""
    return group.median(lambda run: run.times.samples_per_second) or 0.0


def _gradient_throughput(run: RunMetrics) -> float | None:
    settings, times = run.trial.factors, run.times
    seconds: float = settings["compute.seconds"]
    if not seconds and times.gradients:
        seconds = times.seconds["compute"] / (times.gradients * run.trial.accumulation)
    return int(settings["problem.batch"]) / seconds if seconds else None
