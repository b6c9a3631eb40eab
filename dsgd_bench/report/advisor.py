"""The report's calls to the advisor of the standard benchmark, `tools.standard`.

Each function imports it on first use, so that other reports do not load it.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from dsgd_bench.analysis.standard.trial_kinds import has_hours
from dsgd_bench.report.collect import CollectedTrials
from dsgd_bench.report.study import StudyReport

if TYPE_CHECKING:  # it loads matplotlib
    from dsgd_bench.report.figures.drawing import FigureKind


def analyze_benchmark(collected: CollectedTrials) -> StudyReport:
    """Analyze the trials of one definition of the benchmark."""
    from dsgd_bench.tools.standard.report.hours import HoursReport
    from dsgd_bench.tools.standard.report.throughput import ThroughputReport

    is_predicted = any(has_hours(run.trial) for run in collected.rows)
    return (HoursReport if is_predicted else ThroughputReport).of(collected)


def list_study_figures() -> "list[FigureKind[StudyReport]]":
    """Return the figures of a study's predicted hours, which follow its answer."""
    from dsgd_bench.tools.standard.figures import hours, speedup

    sweeps = speedup.SIZE_FIGURE, speedup.SLOWDOWN_FIGURE
    return [hours.FIGURE, *sweeps, hours.BATCH_FIGURE]


def list_report_figures() -> "list[FigureKind[Sequence[StudyReport]]]":
    """Return the figures that compare the predicted hours of several studies."""
    from dsgd_bench.tools.standard.figures import speedup

    return [speedup.SETTING_FIGURE]
