"""The choice of the report for a version of the benchmark."""

from dsgd_bench.analysis.standard.hours.prediction import has_hours
from dsgd_bench.report.collect import CollectedTrials
from dsgd_bench.report.standard.answer import BenchmarkReport
from dsgd_bench.report.standard.hours_answer import HoursAnswer
from dsgd_bench.report.standard.throughput import ThroughputReport


def analyze_benchmark(collected: CollectedTrials) -> BenchmarkReport:
    """Analyze the trials of one definition of the benchmark."""
    is_predicted = any(has_hours(run.trial) for run in collected.rows)
    return (HoursAnswer if is_predicted else ThroughputReport).of(collected)
