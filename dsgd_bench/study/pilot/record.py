"""The location and the writing of a pilot's records; see `trace.pilot_record`."""

import hashlib
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import TraceError
from dsgd_bench.io import files
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.results_folder import unwritable_error
from dsgd_bench.trace.pilot_record import FOLDER, PilotRecord, read

__all__ = ["PilotRecord", "find_previous_target", "locate", "read", "write"]


def locate(folder: Path, references: Sequence[Trial], keys: Sequence[str]) -> Path:
    """Return the record's path; trial ids cover the content of data and code."""
    text = " ".join([*map(trial_id, references), *keys])
    return folder / FOLDER / f"{hashlib.sha256(text.encode()).hexdigest()[:16]}.json"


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
