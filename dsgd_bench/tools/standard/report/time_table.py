"""The cells of version 2's tables: batches, predicted times and speedups."""

from dataclasses import dataclass

from dsgd_bench.algorithms import BASELINE
from dsgd_bench.report.tables.numbers import DASH, format_duration, format_rounded
from dsgd_bench.tools.standard.advice.advisor import Advice
from dsgd_bench.tools.standard.advice.grid import GridEntry
from dsgd_bench.tools.standard.advice.rows import Situation
from dsgd_bench.tools.standard.hours.prediction import SECONDS_PER_HOUR
from dsgd_bench.tools.standard.hours.targets import Target
from dsgd_bench.tools.standard.report.names import name_row
from dsgd_bench.tools.standard.report.table import (
    AnswerTables,
    FormatCell,
    format_speedup,
    join_range,
)


def name_rate(target: Target) -> str:
    """Return the unit of the throughput."""
    return "tokens/s" if target.tokens_per_sample == 1 else "samples/s"


@dataclass(frozen=True)
class TimeCells:
    """The formatting of ranked entries.

    Speedups are relative to the row `reference`, or to the fastest if there is no such
    row. `origin` says whether the trials were measured or simulated.
    """

    advice: Advice
    reference: str
    origin: str

    def create_tables(self) -> AnswerTables:
        """Return the tables; they have times only if the run's length is known."""
        target = self.advice.target
        main: dict[str, FormatCell] = {"global batch": self._format_batch}
        if target.has_samples:
            main["predicted time"] = self._format_time
        details: dict[str, FormatCell] = {
            "accumulation": lambda entry, _: str(entry.accumulation),
            **main,
            "predicted speedup": lambda *cell: join_range(*self._format_speedup(*cell)),
            name_rate(target): lambda entry, _: format_rounded(entry.rate),
            "rate is": lambda entry, _: "derived" if entry.is_derived else self.origin,
        }
        best = "the best " if self.reference == BASELINE else ""
        return AnswerTables(
            self.advice.grid,
            self.advice.standings,
            f"predicted speedup over {best}{name_row(self.reference)}",
            self._format_speedup,
            main,
            details,
            self.advice.present_runs,
        )

    def _format_batch(self, entry: GridEntry, _: Situation) -> str:
        return f"{entry.global_batch * (self.advice.target.tokens_per_sample or 1):,}"

    def _format_time(self, entry: GridEntry, situation: Situation) -> str:
        """Return the time in the unit of the fastest row, so that rows compare."""
        fastest = self.advice.standings[situation].ranked[0]
        return format_duration(
            SECONDS_PER_HOUR * entry.cost.value,
            like=SECONDS_PER_HOUR * fastest.cost.value,
        )

    def _format_speedup(
        self, entry: GridEntry, situation: Situation
    ) -> tuple[str, str]:
        ranked = self.advice.standings[situation].ranked
        reference = next((x for x in ranked if x.row == self.reference), ranked[0])
        value, high, low = (
            format_speedup(reference.cost.value / hours) for hours in entry.cost
        )
        return value, "" if low == high else f"{low}{DASH}{high}"
