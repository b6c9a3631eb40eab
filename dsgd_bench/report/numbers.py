"""How a number looks in a table: three digits, its interval, and a dash for none.

A trace that fails verification is still shown, so any number may come: infinities, and
NaN where two of them met.
"""

import math

from dsgd_bench.analysis.statistics import Estimate

TIMES = "\N{MULTIPLICATION SIGN}"
DASH = "\N{EN DASH}"
NONE = DASH

PREFIXES = (
    (1e9, "G"),
    (1e6, "M"),
    (1e3, "k"),
    (1.0, ""),
    (1e-3, "m"),
    (1e-6, "\N{MICRO SIGN}"),
)
"""Of units, each with its size."""


def number(value: float | None) -> str:
    """Return three significant digits: "0.0412", "4.21", "1204", "3.1e-05"."""
    if value is None:
        return NONE
    size = abs(value)
    if value == 0.0 or size >= 999.5:
        return f"{value:.0f}" if size < 1e6 else f"{value:.3g}"
    if size < 1e-3:
        return f"{value:.1e}"
    return f"{value:#.3g}".removesuffix(".")


def scaled(value: float, unit: str) -> str:
    """Return a value with a unit of a fitting size: "2.5 Gbit/s" for 2.5e9."""
    size, prefix = next((each for each in PREFIXES if abs(value) >= each[0]), (1.0, ""))
    return f"{value / size:.3g} {prefix}{unit}"


def percent(share: float | None) -> str:
    """Return a share as whole percent; "<1" for a trace of it."""
    if share is None or not math.isfinite(share):
        return NONE
    if 0.0 < share < 0.005:
        return "<1"
    return str(round(100.0 * share))


def estimated(found: Estimate | None) -> str:
    """Return "4.21 [4.15, 4.30]"; a range of too few runs as "4.21 (4.15 to 4.30)".

    A value that missed targets make infinite or 0 is shown as its bound: "> 3.00".
    """
    if found is None:
        return NONE
    if found.bound is not None:
        return f"{'>' if found.value else '<'} {number(found.bound)}"
    low, high = number(found.low), number(found.high)
    if found.confidence is not None:
        return f"{number(found.value)} [{low}, {high}]"
    if found.count == 1 or low == high:
        return number(found.value)
    return f"{number(found.value)} ({low}{DASH}{high})"


def faster(ratio: Estimate | None, *, sure: bool = True) -> str:
    """Return a ratio of times in words: "1.39 x faster [1.33, 1.45]", "equal".

    Where the runs are not `sure` to tell, the word has a question mark.
    """
    if ratio is None:
        return NONE
    if ratio.value in (0.0, math.inf):
        return _bounded_ratio(ratio, sure=sure)
    word = "slower"
    if ratio.value < 1.0:
        # Time over time below one is a speed above one, and the bounds change places.
        value, low, high = map(_inverse, (ratio.value, ratio.high, ratio.low))
        ratio = Estimate(value, low, high, ratio.count, ratio.confidence)
        word = "faster"
    if number(ratio.value) == "1.00":
        return estimated(ratio).replace("1.00", "equal", 1)
    value_shown, *bounds = estimated(ratio).split(" ", 1)
    return " ".join([value_shown, TIMES, word if sure else f"{word}?", *bounds])


def _bounded_ratio(ratio: Estimate, *, sure: bool) -> str:
    """Return a ratio that missed targets make 0 or infinite: "> 1.54 x slower"."""
    word = ("slower" if ratio.value else "faster") + ("" if sure else "?")
    if ratio.bound is not None:
        factor = ratio.bound if ratio.value else _inverse(ratio.bound)
        if factor >= 1.0:
            return f"> {number(factor)} {TIMES} {word}"
    return word


def _inverse(value: float) -> float:
    """Return one over a number; of zero, what it tends to."""
    return 1.0 / value if value else math.inf
