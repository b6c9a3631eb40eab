"""Number formatting for tables: three significant digits, intervals, missing values.

Traces that fail verification are still reported, so values may be infinite, or NaN from
arithmetic on infinities.
"""

import math
from collections.abc import Callable, Sequence

from dsgd_bench.analysis.stats.medians import Estimate
from dsgd_bench.analysis.stats.paired import PairedComparison
from dsgd_bench.analysis.stats.speedup_interval import Significance

TIMES = "\N{MULTIPLICATION SIGN}"
DASH = "\N{EN DASH}"
MISSING = DASH

SI_PREFIXES = (
    (1e9, "G"),
    (1e6, "M"),
    (1e3, "k"),
    (1.0, ""),
    (1e-3, "m"),
    (1e-6, "\N{MICRO SIGN}"),
)
"""SI prefixes with their factors, largest first."""

DURATION_UNITS = (("years", 365.25 * 86400), ("days", 86400), ("h", 3600), ("min", 60))


def format_number(value: float | None) -> str:
    """Return three significant digits: "0.0412", "4.21", "1204", "3.1e-05"."""
    if value is None:
        return MISSING
    size = abs(value)
    if value == 0.0 or size >= 999.5:
        return f"{value:.0f}" if size < 1e6 else f"{value:.3g}"
    if size < 1e-3:
        return f"{value:.1e}"
    return f"{value:#.3g}".removesuffix(".")


def format_rounded(value: float, digits: int = 3) -> str:
    """Return significant digits without an exponent: "12,300", "73.7"."""
    return f"{float(f'{value:.{digits}g}'):,.15g}"


def choose_time_unit(seconds: float) -> tuple[str, float]:
    """Return the largest unit of which a time has at least two, and its seconds."""
    return next((unit for unit in DURATION_UNITS if seconds >= 2 * unit[1]), ("s", 1))


def format_duration(seconds: float, like: float | None = None) -> str:
    """Return "3.21 days", in the unit that suits the time, or another time `like`."""
    if not math.isfinite(seconds):
        return MISSING
    unit, length = choose_time_unit(like or seconds)
    return f"{format_number(seconds / length)} {unit}"


def format_si(value: float, unit: str) -> str:
    """Format a value with an SI prefix and unit: "2.5 Gbit/s" for 2.5e9."""
    size, prefix = next(
        (each for each in SI_PREFIXES if abs(value) >= each[0]), (1.0, "")
    )
    rounded = float(f"{value / size:.3g}")  # so that 1000 has no exponent
    return f"{rounded:g} {prefix}{unit}"


def format_percent(fraction: float | None) -> str:
    """Format a fraction as a whole percentage; "<1" if it is positive but tiny."""
    if fraction is None or not math.isfinite(fraction):
        return MISSING
    if 0.0 < fraction < 0.005:
        return "<1"
    return str(round(100.0 * fraction))


def format_span(values: Sequence[float], style: Callable[[float], str] = str) -> str:
    """Return "50 to 56", or one number if both ends look alike in this `style`."""
    return " to ".join(dict.fromkeys((style(min(values)), style(max(values)))))


def format_estimate(estimate: Estimate | None) -> str:
    """Format an estimate with its confidence interval: "4.21 [4.15, 4.30]".

    With too few runs for an interval, their range is shown in parentheses. A value that
    is infinite because of missed targets is shown as a bound: "> 3.00".
    """
    if estimate is None:
        return MISSING
    if estimate.bound is not None and estimate.value == math.inf:
        return f"> {format_number(estimate.bound)}"
    low, high = format_number(estimate.low), format_number(estimate.high)
    if estimate.confidence is not None:
        return f"{format_number(estimate.value)} [{low}, {high}]"
    if estimate.count == 1 or low == high:
        return format_number(estimate.value)
    return f"{format_number(estimate.value)} ({low}{DASH}{high})"


def format_comparison(comparison: PairedComparison | None) -> str:
    """Return `format_speedup` of a comparison's ratio and significance."""
    if comparison is None:
        return MISSING
    significant = comparison.significance is not Significance.INCONCLUSIVE
    return format_speedup(comparison.ratio, significant=significant)


def format_speedup(ratio: Estimate | None, *, significant: bool = True) -> str:
    """Format a ratio of times: "1.39 x faster [1.33, 1.45]", or "equal".

    If `significant` is false (not significant), "faster" or "slower" gets a question
    mark. A ratio that is a bound, because the slower side missed the target, gets "≥".
    """
    if ratio is None:
        return MISSING
    direction, at_least = "slower", "≥ " if ratio.bound else ""
    if ratio.value < 1.0:
        # Invert the time ratio to get a speedup, which swaps the interval's ends.
        value, low, high = map(_inverse, (ratio.value, ratio.high, ratio.low))
        ratio = Estimate(value, low, high, ratio.count, ratio.confidence)
        direction = "faster"
    if format_number(ratio.value) == "1.00":
        return format_estimate(ratio).replace("1.00", "equal", 1)
    value_shown, *bounds = format_estimate(ratio).split(" ", 1)
    return " ".join(
        [
            at_least + value_shown,
            TIMES,
            direction if significant else f"{direction}?",
            *bounds,
        ]
    )


def _inverse(value: float) -> float:
    """Return the reciprocal, or infinity for zero."""
    return 1.0 / value if value else math.inf
