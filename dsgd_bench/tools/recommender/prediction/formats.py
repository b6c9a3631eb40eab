"""Formats of the durations, ratios and intervals of a prediction."""

from dsgd_bench.analysis.stats.medians import Interval
from dsgd_bench.tools.sample_factors.factor import Factor
from dsgd_bench.tools.sample_factors.interpolation import format_amount

AT_MOST, AT_LEAST = "\N{LESS-THAN OR EQUAL TO}", "\N{GREATER-THAN OR EQUAL TO}"


def format_ratio(value: float) -> str:
    """Format a speedup or a sample factor with two or three digits."""
    if 0.1 <= value < 9.95:
        return f"{value:.2f}" if value < 1.995 else f"{value:.1f}"
    return format_amount(value)


def format_interval(estimate: Interval | Factor) -> str:
    """Format a ratio with its interval: "2.1 [1.50, 3.0]"; a bound is marked."""
    value, low, high = map(format_ratio, (estimate.value, estimate.low, estimate.high))
    if isinstance(estimate, Factor) and estimate.is_bound:
        value = AT_MOST + value
    return value if low == high else f"{value} [{low}, {high}]"


def format_hours(hours: float) -> str:
    """Format GPU-hours with at most three significant digits."""
    return format_amount(float(f"{hours:.3g}"))
