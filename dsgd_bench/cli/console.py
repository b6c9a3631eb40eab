"""Rich console and tables, and formatting of sizes and durations.

Rich is imported on first use, so that ``--help`` does not load it.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from rich.console import Console
    from rich.table import Table

PIPE_WIDTH = 140
"""Table width in columns when the output is not a terminal."""

UNLIMITED_WIDTH = 100_000
"""A width in columns that no table reaches."""


def format_size(nbytes: float) -> str:
    """Format a byte count with a binary unit (KiB, MiB, GiB)."""
    for unit in ("B", "KiB", "MiB", "GiB"):
        if nbytes < 1024 or unit == "GiB":
            break
        nbytes /= 1024
    return f"{nbytes:.3g} {unit}"


def format_duration(seconds: float) -> str:
    """Format a duration as hours, minutes and seconds."""
    if not math.isfinite(seconds):
        return "unknown"
    minutes, rest = divmod(round(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    parts = [(hours, "h"), (minutes, "min"), (rest, "s")]
    return " ".join(f"{n} {unit}" for n, unit in parts if n) or "0 s"


def create_console() -> Console:
    """Return a console for tables, `PIPE_WIDTH` wide if it is not a terminal."""
    from dsgd_bench.io.console import PlainConsole

    console = PlainConsole(highlight=False)
    if console.is_terminal:
        return console
    return PlainConsole(highlight=False, width=PIPE_WIDTH)


@contextmanager
def show_notice(text: str) -> Iterator[None]:
    """Show a line on a terminal's standard error, and erase it after the block."""
    from rich.live import Live

    from dsgd_bench.io.console import PlainConsole

    console = PlainConsole(stderr=True)
    if not console.is_interactive:
        yield
        return
    notice = Live(
        text, console=console, auto_refresh=False, transient=True, redirect_stdout=False
    )
    with notice:
        yield


def create_table(*headings: str, **options: Any) -> Table:
    """Return an empty table in the commands' style; `options` are passed to Rich."""
    from rich import box
    from rich.table import Table

    return Table(*headings, box=box.SIMPLE_HEAD, **options)


def print_unwrapped(console: Console, table: Table) -> None:
    """Print a table; if the output is not a terminal, widen it so no cell wraps."""
    if console.is_terminal:
        console.print(table)
    else:
        needed = console.measure(
            table, options=console.options.update(max_width=UNLIMITED_WIDTH)
        )
        console.width = max(PIPE_WIDTH, needed.maximum)
        console.print(table)
        console.width = PIPE_WIDTH
