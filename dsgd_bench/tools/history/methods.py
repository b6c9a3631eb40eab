"""Registry of the methods by which each kind of study is compared."""

from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.tools.history.standard.hours import HoursMethod
from dsgd_bench.tools.history.standard.throughput import ThroughputMethod
from dsgd_bench.tools.history.step_method import StepMethod
from dsgd_bench.tools.history.time_method import TimeMethod

METHODS = HoursMethod(), ThroughputMethod(), StepMethod(), TimeMethod()
"""The first method that applies to a run compares it."""


def method_of(run: RunMetrics) -> TimeMethod:
    """Return the method that compares a run."""
    return next(method for method in METHODS if method.applies_to(run))
