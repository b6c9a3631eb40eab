"""The location and the writing of a pilot's records; see `trace.pilot_record`."""

import hashlib
import itertools
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import TraceError
from dsgd_bench.io import files
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.results_folder import unwritable_error
from dsgd_bench.study.reuse import rule, workloads
from dsgd_bench.trace import workload_record
from dsgd_bench.trace.pilot_record import FOLDER, PilotRecord, read

__all__ = [
    "PilotRecord",
    "find_previous_target",
    "locate",
    "read",
    "store_state",
    "write",
]

STATES = "workloads"
"""Subfolder of the records with each state of the user's problems that had a pilot."""


class _State(NamedTuple):
    number: int
    path: Path | None
    change: str


def locate(folder: Path, references: Sequence[Trial], keys: Sequence[str]) -> Path:
    """Return the record's path, which is another one if the workload has changed."""
    states = [str(_find_state(folder, trial).number) for trial in references]
    text = " ".join([*map(trial_id, references), *keys])
    if any(map(int, states)):
        text += f" states {' '.join(states)}"
    return folder / FOLDER / f"{hashlib.sha256(text.encode()).hexdigest()[:16]}.json"


def store_state(folder: Path, reference: Trial) -> str:
    """Record today's state of a problem; if it is new, return what has changed."""
    state = _find_state(folder, reference)
    if state.path is None or state.path.exists():
        return ""
    with suppress(OSError):  # the pilot reports it
        state.path.parent.mkdir(parents=True, exist_ok=True)
    workload_record.write(state.path, workloads.describe(reference))
    return state.change


def _find_state(folder: Path, reference: Trial) -> _State:
    """Return the first state of a problem that the rule of reuse accepts, or a new one.

    The choices depend only on losses, so the machine does not count. The records of the
    other states stay in the folder.
    """
    if not workload_record.list_problem_sources(reference):
        return _State(0, None, "")
    name, change = hashlib.sha256(workloads.identify(reference)).hexdigest()[:16], ""
    for number in itertools.count():
        path = folder / FOLDER / STATES / f"{name}-{number}.json"
        if stored := workload_record.read(path):
            found = workloads.find_change(reference, stored)
        else:
            found = "" if number else rule.find_unrecorded_change(reference, folder)
        if not found:
            break
        change = found
    return _State(number, path, change)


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
