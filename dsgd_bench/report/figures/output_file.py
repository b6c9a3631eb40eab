"""Figure file output in PNG, SVG, PDF and PGF, also for the ``--figure`` option."""

from collections.abc import Callable
from itertools import product
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import files
from dsgd_bench.report.figures import style

if TYPE_CHECKING:
    from matplotlib.figure import Figure

FORMATS = (".png", ".svg", ".pdf", ".pgf")

VECTOR_FORMATS = ("pdf", "pgf", "svg")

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


def find_formats(folder: Path) -> set[str]:
    """Return the vector formats in which a folder has some figure."""
    pairs = product(folder.glob("*.png"), VECTOR_FORMATS)
    return {name for path, name in pairs if path.with_suffix(f".{name}").exists()}


def remove(path: Path) -> None:
    """Remove a figure in all formats, with its points."""
    for name in ("png", "csv", *VECTOR_FORMATS):
        path.with_suffix(f".{name}").unlink(missing_ok=True)
