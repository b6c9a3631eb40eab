"""Output of ``data``: download progress and the table of data sets."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from rich import box
from rich.progress import (
    BarColumn,
    DownloadColumn,
    Progress,
    TextColumn,
    TimeRemainingColumn,
)
from rich.table import Table

from dsgd_bench.cli.console import PlainConsole, create_console, format_size
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import printing
from dsgd_bench.io.escape import printable
from dsgd_bench.problems import catalog


class DownloadProgress:
    """Download progress of one file, implementing pooch's progress bar interface."""

    def __init__(self, bar: Progress, file: catalog.PublishedFile) -> None:
        self._bar = bar
        self._file = file
        self._log_only = not bar.console.is_terminal

    @property
    def total(self) -> int:
        """File size in bytes; pooch sets it when the download starts."""
        return self._file.nbytes

    @total.setter
    def total(self, nbytes: int) -> None:
        if self._log_only:
            printing.print_stderr(
                f"downloading {self._file.name}, {format_size(nbytes)}"
            )
        self._task = self._bar.add_task(
            printable(self._file.name), total=nbytes or None
        )

    def update(self, nbytes: int) -> None:
        """Advance the bar by `nbytes`."""
        self._bar.advance(self._task, nbytes)

    def reset(self) -> None:
        """Reset the bar to zero."""
        self._bar.update(self._task, completed=0)

    def close(self) -> None:
        """Do nothing, so that the finished bar stays visible."""


@contextmanager
def show_download_progress() -> Iterator[
    Callable[[catalog.PublishedFile], DownloadProgress]
]:
    """Show a progress bar per download on a terminal, or a plain line otherwise."""
    terminal = PlainConsole(stderr=True)
    columns = (
        BarColumn(),
        DownloadColumn(binary_units=True),
        TimeRemainingColumn(),
        TextColumn("{task.description}", markup=False),
    )
    progress = Progress(*columns, console=terminal, disable=not terminal.is_terminal)
    with progress as bar:
        yield lambda file: DownloadProgress(bar, file)


def print_data_sets(folder: Path) -> None:
    """Print the downloadable data sets and their state in `folder`."""
    table = Table("data set", "download size", box=box.SIMPLE_HEAD)
    for heading in ("folder", "state"):
        table.add_column(heading, overflow="fold")
    for name, data_set in catalog.DATA_SETS.items():
        state = "not downloaded"
        if catalog.has_any_file(data_set, folder):
            try:
                catalog.read(data_set, folder)
                state = "intact"
            except ConfigError as error:
                state = str(error).partition(";")[0]
        location = str(data_set.locate(folder))
        table.add_row(name, format_size(data_set.nbytes), location, state)
    create_console().print(table)
