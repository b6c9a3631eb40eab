"""Input data for the checks that produce a report's warnings."""

from collections.abc import Sequence
from dataclasses import dataclass

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.report.collect import CollectedTrials


@dataclass(frozen=True)
class WarningContext:
    """The data of one study that the warning checks inspect.

    Attributes
    ----------
    lines : sequence of ConfigSummary
        The configurations in the study's results table.
    collected : CollectedTrials
        The contents of the study folder, including unreadable and unfinished trials.
    """

    lines: Sequence[ConfigSummary]
    collected: CollectedTrials

    @property
    def rows(self) -> list[RunMetrics]:
        """Every run of the study."""
        return [run for config in self.lines for run in config.group.rows]
