"""Plurals, lists of names and durations for messages and reports."""

import math
from collections.abc import Sequence


def inflect(noun: str, count: float) -> str:
    """Return "rank" if the count is 1, and otherwise "ranks"."""
    return noun if count == 1 else f"{noun}s"


def pluralize(count: int, noun: str) -> str:
    """Return "1 trial" or "2 trials"."""
    return f"{count} {inflect(noun, count)}"


def join_names(names: Sequence[str], conjunction: str = "and") -> str:
    """Return "a, b and c"."""
    return f" {conjunction} ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))


def join_first(
    items: Sequence[object], limit: int, separator: str = ", ", *, last: str = ""
) -> str:
    """Return "a, b, and 3 more"; `last` replaces the separator before "and"."""
    listed, rest = separator.join(map(str, items[:limit])), len(items) - limit
    return f"{listed}{last or separator}and {rest} more" if rest > 0 else listed


def format_roughly(seconds: float) -> str:
    """Format an estimated duration in a single unit."""
    if seconds < 90:
        return f"{math.ceil(seconds)} s"
    return f"{seconds / 60:.0f} min" if seconds < 5400 else f"{seconds / 3600:.1f} h"
