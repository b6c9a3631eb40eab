"""The data file that a problem's settings name, and how it is read."""

from dataclasses import fields
from pathlib import Path

from dsgd_bench.io import input_files
from dsgd_bench.problems import data
from dsgd_bench.problems.base import parse_dtype
from dsgd_bench.problems.datafiles import detection
from dsgd_bench.problems.datafiles.settings import FileSettings, Reading
from dsgd_bench.problems.registry import user_arguments
from dsgd_bench.spec.trial import ProblemSpec

KINDS = ("softmax", "mlp", "logistic", "torch")
"""The kinds of problem whose setting ``file`` can be a file of labeled samples."""


def data_file(spec: ProblemSpec) -> str:
    """Return the path of a problem's file of labeled samples; "" if it has none."""
    settings = spec.settings
    other = settings.get("workload") or settings.get("data") == "text"
    return "" if other or spec.kind not in KINDS else str(settings.get("file", ""))


def describe(spec: ProblemSpec) -> Reading | None:
    """Return how a problem's data file is read; None if it has none.

    Raises
    ------
    ConfigError
        If the file is missing or invalid.
    """
    file = input_files.apply_redirects(data_file(spec))
    return _read(spec, Path(file)) if file else None


def revision(spec: ProblemSpec, path: Path) -> int:
    """Return `Reading.revision` for a problem's data file, or for a copy at `path`.

    Raises
    ------
    ConfigError
        If a table is invalid.
    """
    if detection.detect_format(path, FileSettings.encoding) in ("npz", "libsvm"):
        return 0
    reading = _read(spec, path)
    return reading.revision if reading else 0


def _read(spec: ProblemSpec, path: Path) -> Reading | None:
    """Read the file as the problem does, so that both share the cached samples."""
    passed = user_arguments(spec)
    values = {
        key.name: tuple(value) if isinstance(value, list) else value
        for key in fields(FileSettings)
        if key.name not in passed and (value := spec.settings.get(key.name)) is not None
    }
    settings = FileSettings(**values)  # type: ignore[arg-type]
    return data.load_file(path, parse_dtype(spec.dtype), settings).reading
