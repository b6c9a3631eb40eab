"""Figure file output in PNG, SVG, PDF and PGF, also for the ``--figure`` option."""

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import files
from dsgd_bench.report.figures import style

if TYPE_CHECKING:
    from matplotlib.figure import Figure

FORMATS = (".png", ".svg", ".pdf", ".pgf")

NO_TIMESTAMP = {".svg": {"Date": None}, ".pdf": {"CreationDate": None}}
"""Metadata overrides that omit timestamps, so that figure files are reproducible."""


def check_extension(path: Path) -> None:
    """Validate the extension of a ``--figure`` path before any work is done.

    Raises
    ------
    ConfigError
        If the extension is not in `FORMATS`.
    """
    if path.suffix not in FORMATS:
        raise ConfigError(
            f"--figure {path} cannot be written: its name must end in one of "
            f"{', '.join(FORMATS)}"
        )


def write(path: Path, draw: "Callable[[], Figure]") -> None:
    """Draw a figure and save it in the format given by the extension of `path`.

    Raises
    ------
    ConfigError
        If the figure cannot be drawn or written.
    """
    try:
        with style.agg_backend(), style.figure_style():
            save(draw(), path)
    except Exception as error:  # noqa: BLE001 (report any matplotlib or disk error as a message)
        reason = style.describe_error(error)
        raise ConfigError(f"--figure {path} cannot be written: {reason}") from None


def save(figure: "Figure", path: Path) -> None:
    """Save a figure in the format given by the extension of `path`.

    Raises
    ------
    OSError
        If the file cannot be written.
    """
    if path.suffix == ".pgf":
        from dsgd_bench.report.figures import pgf  # imports matplotlib

        pgf.save(figure, path)
        return
    with files.atomic_replace(path) as scratch:
        metadata = NO_TIMESTAMP.get(path.suffix)
        figure.savefig(scratch, format=path.suffix[1:], metadata=metadata)
