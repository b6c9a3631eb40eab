"""Ratios of times, throughputs and samples in words."""

from dsgd_bench.report.tables.numbers import format_number


def format_ratio(ratio: float) -> str:
    """Return a ratio near 1 with two decimals, and any other with three digits."""
    return f"{ratio:.2f}" if 0.1 <= ratio < 1 else format_number(ratio)


def compare_speed(ratio: float) -> str:
    """Return "5 % faster", or the like, for a ratio of throughputs."""
    percent = round(100 * (ratio - 1))
    if ratio >= 2:
        return f"{format_ratio(ratio)} times as fast"
    if percent > 0:
        return f"{percent} % faster"
    if percent < 0:
        return f"{-percent} % more slowly"
    return "as fast"


def compare_samples(ratio: float) -> str:
    """Return "19 % more", or the like, for a ratio of samples."""
    percent = round(100 * (ratio - 1))
    if ratio >= 2:
        return f"{format_ratio(ratio)} times as many"
    if percent > 0:
        return f"{percent} % more"
    if percent < 0:
        return f"{-percent} % fewer"
    return "as many"
