"""The report of a benchmark study, which opens with its own heading and table."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import cast

from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.io.trial_folder import TrialOutcome
from dsgd_bench.report.collect import CollectedTrials
from dsgd_bench.report.standard import causes, outliers
from dsgd_bench.report.standard.factors import divide_by_factors
from dsgd_bench.report.standard.grid import BALANCED, ThroughputGrid
from dsgd_bench.report.standard.heading import describe_benchmark
from dsgd_bench.report.standard.table import OPEN, PER_FACTOR, AnswerTable, name_size
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables.table import ReportTable, TableSection
from dsgd_bench.spec.trial import Trial

THROUGHPUT_NOTE = (
    "The first row of a condition names the leader. Percentages are scaling efficiency,"
    " relative to ranks that only compute."
)

FACTOR_NOTE = (
    f'"{PER_FACTOR}" discounts the extra samples needed to reach a target, with an'
    " interval."
)

BREAK_EVEN_NOTE = (
    "Without evidence, an algorithm beats allreduce if its factor is below break-even"
)

MIN_BALANCING_STEPS = 6
"""Balancing acts after two steps, and the throughput omits a third of the steps."""

SETTLED_WARNINGS = ("no-balanced-baseline", "few-repeats")
"""Kinds of warning whose advice the definition has settled. Its short runs without
training do not test the papers' expectations either."""


@dataclass(frozen=True)
class BenchmarkReport(StudyReport):
    """The analyzed runs of one definition of a benchmark.

    Attributes
    ----------
    omitted : tuple of (Trial, str)
        The trials that did not fit the memory or the time, each with the reason.
    """

    omitted: tuple[tuple[Trial, str], ...] = ()

    @classmethod
    def of(cls, collected: CollectedTrials) -> "BenchmarkReport":
        """Analyze the trials collected from one study folder."""
        report = cast(BenchmarkReport, super().of(collected))
        warnings = (x for x in report.warnings if x.kind not in SETTLED_WARNINGS)
        return replace(
            report,
            warnings=tuple(warnings),
            answers=(),
            omitted=tuple(collected.omitted),
        )

    @cached_property
    def grid(self) -> ThroughputGrid:
        """The results by condition, algorithm and size."""
        unfinished = {TrialOutcome.MISSING, TrialOutcome.STOPPED}
        is_complete = not self.missing and unfinished.isdisjoint(self.states.values())
        grid = ThroughputGrid.of(self.groups, self.omitted)
        return replace(grid, is_complete=is_complete)

    @property
    def heading(self) -> str:
        """The definition, the origin of the gradients, and the machine."""
        if not self._finished_runs:
            return self.name
        return describe_benchmark(self._finished_runs, self.grid.sizes)

    @cached_property
    def answer_tables(self) -> tuple[TableSection, ...]:
        """The table of the answer with its notes, unless no trial has ended."""
        if not self.grid.sizes:
            return ()
        answer = AnswerTable(self.grid, divide_by_factors(self.grid, self.traces))
        table = answer.fitted()
        return (TableSection("", table, [*_explain(answer, table)]),)

    @property
    def cause_tables(self) -> tuple[TableSection, ...]:
        """The table of why algorithms lost, unless none lost clearly."""
        return tuple(filter(None, [causes.build_section(self.grid, self.configs)]))

    @cached_property
    def outlier_findings(self) -> tuple[str, ...]:
        """A sentence each on the slow links and ranks of the largest size with any."""
        if self.simulated:
            return ()
        by_size = [outliers.runs_of(self.rows, x) for x in reversed(self.grid.sizes)]
        links = map(outliers.describe_slow_links, by_size)
        ranks = (outliers.describe_slow_ranks(runs, self.traces) for runs in by_size)
        found = (next(filter(None, sentences), "") for sentences in (links, ranks))
        return tuple(filter(None, found))

    @property
    def caveats(self) -> tuple[str, ...]:
        """Omitted and very short trials, and any departure from the run rules."""
        return (
            *self._describe_omissions(),
            *self._describe_lost_repeats(),
            *self._describe_short_balancing(),
            *self._describe_changes(),
        )

    @property
    def _finished_runs(self) -> list[RunMetrics]:
        return [run for run in self.rows if run.times.per_epoch]

    def _describe_omissions(self) -> Iterator[str]:
        """Yield one sentence per cause, with each algorithm's smallest such size."""
        grid = self.grid
        by_cause: dict[str, dict[str, str]] = defaultdict(dict)
        for position in sorted(grid.absent, key=lambda each: (each.size, each)):
            cause, _, detail = grid.absent[position].partition(": ")
            where = name_size(position.size, grid.sizes)
            if cause:
                by_cause[cause].setdefault(position.algorithm, f"on {where} {detail}")
        for cause, details in by_cause.items():
            parts = [f"{name} {text}".split("; ") for name, text in details.items()]
            remarks = dict.fromkeys(remark for each in parts for remark in each[1:])
            listed = "; ".join([*(each[0] for each in parts), *remarks])
            yield f"Omitted for {cause}: {listed}."

    def _describe_lost_repeats(self) -> Iterator[str]:
        grid = self.grid
        cells = sorted({(each.size, each.algorithm) for each in grid.partly_omitted})
        if names := [f"{x} on {name_size(size, grid.sizes)}" for size, x in cells]:
            yield (
                f"Some figures of {', '.join(names)} rest on fewer repeats, because the"
                " links or the memory sufficed for only some trials."
            )

    def _describe_short_balancing(self) -> Iterator[str]:
        steps = [
            run.times.gradients // run.trial.workers
            for run in self._finished_runs
            if run.trial.algorithm == BALANCED and run.trial.workers > 1
        ]
        if steps and min(steps) < MIN_BALANCING_STEPS:
            yield (
                f"With the slow rank, allreduce had fewer than {MIN_BALANCING_STEPS}"
                " steps to balance its work, so it may be underrated."
            )

    def _describe_changes(self) -> Iterator[str]:
        settings = self.rows[0].trial.factors if self.rows else {}
        if changes := settings.get("benchmark.modified"):
            yield f"Not comparable with other results: {', '.join(changes)}."


def _explain(answer: AnswerTable, table: ReportTable) -> Iterator[str]:
    """Yield the notes that the table's cells need."""
    yield THROUGHPUT_NOTE
    if not answer.useful:
        return
    yield FACTOR_NOTE
    cells: Sequence[str] = [cell for row in table.cells for cell in row]
    if sources := sorted({each.source for each in answer.useful.values()} - {""}):
        yield f"The factors come from other models ({', '.join(sources)})."
    if any(cell.startswith("break-even") for cell in cells):
        is_open = any(cell.endswith(OPEN) for cell in cells)
        yield BREAK_EVEN_NOTE + f" ({OPEN}: it may then lead)" * is_open + "."
