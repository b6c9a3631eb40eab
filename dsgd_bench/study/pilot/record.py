"""The stored choices of a pilot: ``pilot/HASH.json`` in the study's results folder."""

import hashlib
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec import Struct, structs

from dsgd_bench.compat import formats
from dsgd_bench.config.cells.protocols import Search
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import TraceError
from dsgd_bench.io import files
from dsgd_bench.spec.ranges import FiniteFloat, LargePositiveInt, PositiveFloat
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.results_folder import unwritable_error

FOLDER = "pilot"


class PilotRecord(Struct, frozen=True):
    """The choices of one pilot; None for a setting that the study states.

    Attributes
    ----------
    target_loss, lr, samples : float, float and int, or None
        ``measure.target.loss``, ``optimizer.lr`` and ``study.budget.samples``.
    searches : tuple of Search
        Settings of single rows, which take precedence; since format 2. The epochs of a
        row that missed the target equal its budget.
    warnings : tuple of str
        Doubts about the settings that the study states.
    """

    target_loss: FiniteFloat | None
    lr: PositiveFloat | None
    samples: LargePositiveInt | None
    warnings: tuple[str, ...] = ()
    dsgd_format: int = formats.PILOT_RECORD.version
    searches: tuple[Search, ...] = ()

    def __post_init__(self) -> None:
        rows = [  # JSON has no infinity
            structs.replace(row, epochs=min(row.epochs, row.budget))
            for row in self.searches
        ]
        structs.force_setattr(self, "searches", tuple(rows))


class _Version(Struct):
    dsgd_format: int | None = None


def locate(folder: Path, references: Sequence[Trial], keys: Sequence[str]) -> Path:
    """Return the record's path; trial ids cover the content of data and code."""
    text = " ".join([*map(trial_id, references), *keys])
    return folder / FOLDER / f"{hashlib.sha256(text.encode()).hexdigest()[:16]}.json"


def read(path: Path) -> PilotRecord | None:
    """Return a record, or None if there is none.

    Raises
    ------
    TraceError
        If it is damaged, or has a newer format.
    """
    try:
        content = files.read_bytes(path)
        version = msgspec.json.decode(content, type=_Version).dsgd_format
        formats.PILOT_RECORD.check(version, path, TraceError)
        return msgspec.json.decode(content, type=PilotRecord)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except (OSError, ValueError, RecursionError) as error:
        raise TraceError(
            f"{path} cannot be read ({error}): delete it to repeat the pilot"
        ) from None


def find_previous_target(path: Path) -> float | None:
    """Return the target of the latest other readable record beside `path`, if any."""
    with suppress(OSError, TraceError):
        others = [other for other in path.parent.glob("*.json") if other != path]
        for other in sorted(others, key=lambda file: -file.stat().st_mtime_ns):
            if (record := read(other)) and record.target_loss is not None:
                return record.target_loss
    return None


def write(path: Path, record: PilotRecord) -> None:
    """Write a record atomically.

    Raises
    ------
    TraceError
        If its folder cannot be written.
    """
    try:
        files.write_bytes(path, msgspec.json.encode(record) + b"\n")
    except OSError as error:
        raise unwritable_error(path.parent, error) from None
