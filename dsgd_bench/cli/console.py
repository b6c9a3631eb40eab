"""Rich console for tables, and formatting of sizes and durations."""

import math
from typing import Any

from rich.console import Console
from rich.table import Table
from rich.text import Text

from dsgd_bench.io.escape import printable

PIPE_WIDTH = 140
"""Table width in columns when the output is not a terminal."""

UNLIMITED = 100_000
"""A width in columns that no table reaches."""


class Plain(Console):
    """Console that prints strings on one line, without markup, emoji or escape codes.

    To print styled or multi-line output, pass a `Text` built from trusted strings.
    """

    def render_str(self, text: str, **how: Any) -> Text:
        """Convert a string to a `Text` without interpreting markup."""
        kept = ("style", "justify", "overflow")
        return Text(
            printable(text), **{name: how[name] for name in kept if name in how}
        )


def size(nbytes: float) -> str:
    """Format a byte count with a binary unit (KiB, MiB, GiB)."""
    for unit in ("B", "KiB", "MiB", "GiB"):
        if nbytes < 1024 or unit == "GiB":
            break
        nbytes /= 1024
    return f"{nbytes:.3g} {unit}"


def duration(seconds: float) -> str:
    """Format a duration as hours, minutes and seconds."""
    if not math.isfinite(seconds):
        return "unknown"
    minutes, rest = divmod(round(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    parts = [(hours, "h"), (minutes, "min"), (rest, "s")]
    return " ".join(f"{n} {unit}" for n, unit in parts if n) or "0 s"


def console() -> Console:
    """Return a console for tables, `PIPE_WIDTH` wide if it is not a terminal."""
    found = Plain(highlight=False)
    return found if found.is_terminal else Plain(highlight=False, width=PIPE_WIDTH)


def print_whole(out: Console, table: Table) -> None:
    """Print a table; if the output is not a terminal, widen it so no cell wraps."""
    if out.is_terminal:
        out.print(table)
    else:
        needed = out.measure(table, options=out.options.update(max_width=UNLIMITED))
        out.width = max(PIPE_WIDTH, needed.maximum)
        out.print(table)
        out.width = PIPE_WIDTH
