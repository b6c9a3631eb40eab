"""Checkpoints for resuming a stopped trial: one HDF5 file per rank.

The ranks write into a staging folder next to the previous checkpoint. When all have
finished, rank 0 renames it into place. A kill at any time therefore leaves either a
complete checkpoint or none.

A file has the models and state in ``arrays/``, the snapshots in ``copies/``, the rows
so far, and counters as JSON. An array with ballast is in ``runs/NAME/`` instead, as the
``values`` and ``lengths`` of `run_lengths`. Random streams are addressed by counters,
so they need no other state.

A trial that pauses appends its rows to ``progress/rank-0000.rows``. Its checkpoint has
their number and CRC-32, and the results per epoch in ``evaluations/``. The checkpoint
is removed when the trial finishes.
"""

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import Any, NotRequired, TypedDict

import h5py
import msgspec
import numpy as np
from msgspec import Struct
from numpy.typing import NDArray

from dsgd_bench.errors import TraceError
from dsgd_bench.io.trial_folder import TrialFolder, list_shards, shard_path
from dsgd_bench.trace import legacy, progress, run_lengths, safe_read, safe_write
from dsgd_bench.trace.progress import LoggedRows, RowLog

SCHEMA = 9
"""Version of the format, which includes the files of the progress folder.

Version 1 does not record its rank and trial, and snapshots of versions 1 and 2 have no
priorities. Version 4 adds ``logged_rows``, ``evaluations``, ``trained`` and the column
``loading``. Release 0.4.0 wrote these as version 3, so they are read in any version.
Version 5 gives the names of the optimizer's arrays a prefix. In version 6, the
snapshots and the evaluated model may be running averages, whose state is in the arrays.
Version 7 adds ``runs/``, version 8 ``all_reduces``, and version 9 a module's buffers.
"""

READABLE_SCHEMAS = range(1, SCHEMA + 1)

ARRAY_GROUPS = ("arrays", "copies", "evaluations")
"""The fields of a `Checkpoint` that hold named arrays."""

BUFFER_PREFIX = "module buffer "
"""Prefix of the arrays of a PyTorch module's buffers. The index of their rank within
the worker follows, and then their name."""

RESTART_ADVICE = "remove {} to restart the trial from step 0"

Arrays = dict[str, NDArray[Any]]


class CheckpointMetadata(TypedDict):
    """The fields of a `Checkpoint` that are not arrays."""

    step: int
    elapsed: float
    segments: list[tuple[int, float]]
    counts: dict[str, int]
    exchanges: dict[int, int]
    interruptions: list[dict[str, Any]]
    drained: dict[str, float]
    trained: NotRequired[bool]
    all_reduces: NotRequired[str]


class Checkpoint(Struct, frozen=True):
    """The saved state of one rank of a stopped trial.

    Attributes
    ----------
    step : int
        Number of steps that this rank has taken.
    elapsed : float
        Run time in seconds at which the last rank stopped; the clock resumes from it.
    arrays : dict of str to array
        State of the algorithm, the optimizer and the random number generators.
    copies : dict of str to array
        Model snapshots, as returned by their `pack` method.
    rows : array of shape (steps, columns)
        The ledger's per-step records.
    segments : list of (int, float)
        For each run segment so far, its first row and its origin on rank 0's clock.
    counts, exchanges : dict
        The ledger's counters.
    interruptions : list of dict
        When and where each run segment was stopped.
    drained : dict
        `StepTimers.drained`, summed over all run segments.
    trained : bool
        Whether the training has ended, so that only the evaluation remains.
    evaluations : dict of str to array
        The columns of `Evaluations`, if the trial is evaluated per epoch.
    all_reduces : str
        The timings that have chosen the all-reduce between hosts, as JSON, if any.
    """

    step: int
    elapsed: float
    arrays: Arrays
    copies: Arrays
    rows: NDArray[np.float64]
    segments: list[tuple[int, float]] = []
    counts: dict[str, int] = {}
    exchanges: dict[int, int] = {}
    interruptions: list[dict[str, Any]] = []
    drained: dict[str, float] = {}
    trained: bool = False
    evaluations: Arrays = {}
    all_reduces: str = ""

    @property
    def facts(self) -> dict[str, Any]:
        """The non-array fields, in JSON-serializable form."""
        return {
            "schema": SCHEMA,
            "step": self.step,
            "elapsed": self.elapsed,
            "segments": self.segments,
            "counts": self.counts,
            "exchanges": list(self.exchanges.items()),
            "interruptions": self.interruptions,
            "drained": self.drained,
            "all_reduces": self.all_reduces,
        } | ({"trained": True} if self.trained else {})


def write(
    folder: Path,
    rank: int,
    checkpoint: Checkpoint,
    *,
    trial: str,
    log: RowLog | None = None,
) -> None:
    """Write one rank's checkpoint file, which takes effect only after `publish`.

    The file records its rank and `trial`, so that misplaced files can be detected.
    With a `log`, the checkpoint's rows are appended to it, and the file refers to it.

    Raises
    ------
    TraceError
        If the file cannot be written.
    """
    path = shard_path(TrialFolder(folder).checkpoint_part, rank)
    if log is not None:
        log.append(checkpoint.rows)
    try:
        path.parent.mkdir(exist_ok=True)
        with safe_write.create_hdf5(path) as file:
            file.attrs["facts"] = json.dumps(checkpoint.facts)
            file.attrs["rank"], file.attrs["trial"] = rank, trial
            if log is None:
                file["rows"] = checkpoint.rows
            else:
                file.attrs["logged_rows"] = msgspec.json.encode(log.logged).decode()
            for group in ARRAY_GROUPS:
                for name, array in getattr(checkpoint, group).items():
                    if group == "arrays" and (runs := run_lengths.encode(array)):
                        _write_runs(file.create_group(f"runs/{name}"), runs)
                    else:
                        file[f"{group}/{name}"] = array
        safe_read.seal(path)
        with path.open("r+b") as written:  # it must outlast a failure of this node
            os.fsync(written.fileno())
    except OSError as error:
        with suppress(OSError):
            path.unlink()  # free the space, which error reports may need
        raise TraceError(
            f"rank {rank} cannot write its checkpoint to {path} "
            f"({safe_write.error_message(error)}): free some space there, or set "
            'when_stopped = "rerun" in the machine file'
        ) from None


def _write_runs(group: h5py.Group, runs: run_lengths.Runs) -> None:
    group["values"], group["lengths"] = runs.values, runs.lengths
    group.attrs["shape"] = runs.shape


def _read_runs(group: h5py.Group) -> run_lengths.Runs:
    return run_lengths.Runs(
        safe_read.read_array(group["values"]),
        safe_read.read_array(group["lengths"]),
        tuple(map(int, group.attrs["shape"])),
    )


def publish(folder: Path) -> None:
    """Replace the previous checkpoint with the files that all ranks have written.

    Raises
    ------
    TraceError
        If a folder cannot be renamed, for example because other files are in the way.
    """
    trial_folder = TrialFolder(folder)
    current = trial_folder.checkpoint
    staging = trial_folder.checkpoint_part
    previous = trial_folder.checkpoint_old
    try:
        if current.exists():
            remove(previous)
            current.rename(previous)
        staging.rename(current)
    except OSError as error:
        raise TraceError(
            f"the checkpoint {staging} cannot replace {current} ({error}): "
            "remove the files there that dsgd-bench did not write"
        ) from None
    remove(previous)


def find(folder: Path) -> Path | None:
    """Return the folder of a trial's latest complete checkpoint, or None."""
    return next(
        (location for location in _complete_locations(folder) if location.is_dir()),
        None,
    )


def _complete_locations(folder: Path) -> tuple[Path, Path]:
    """Return the possible locations of a complete checkpoint, newest first."""
    trial_folder = TrialFolder(folder)
    return trial_folder.checkpoint, trial_folder.checkpoint_old


def read_format(location: Path) -> int:
    """Return the version of the format of a checkpoint folder returned by `find`."""
    advice = RESTART_ADVICE.format(location)
    with safe_read.open_hdf5(shard_path(location, 0), advice) as file:
        return int(json.loads(file.attrs["facts"])["schema"])


def read_all_reduces(folder: Path) -> str:
    """Return `Checkpoint.all_reduces` of a trial's folder; `read` reports damage."""
    if location := find(folder):
        path = shard_path(location, 0)
        with suppress(TraceError), safe_read.open_hdf5(path, "") as file:
            return str(json.loads(file.attrs["facts"]).get("all_reduces", ""))
    return ""


def read(location: Path, rank: int, *, trial: str) -> Checkpoint:
    """Read one rank's file from the checkpoint folder returned by `find`.

    Raises
    ------
    TraceError
        If the file is missing or damaged, has a newer format, or belongs to another
        rank or trial.
    """
    path = shard_path(location, rank)
    with safe_read.open_hdf5(path, RESTART_ADVICE.format(location)) as file:
        metadata = json.loads(file.attrs["facts"])
        schema = metadata.pop("schema")
        if type(schema) is int and schema > SCHEMA:
            raise TraceError(
                f"{path} has format {schema}, and this version of dsgd-bench reads up "
                f"to {SCHEMA}: update dsgd-bench to resume the trial"
            )
        if schema not in READABLE_SCHEMAS:
            raise ValueError("its format is not a version number")
        if schema > 1:
            owner = str(file.attrs["trial"]), int(file.attrs["rank"])
            # An earlier version may have named the folder after another trial id.
            if owner not in {(trial, rank), (location.parent.name, rank)}:
                raise ValueError(f"it belongs to rank {owner[1]} of trial {owner[0]}")
        if "logged_rows" in file.attrs:
            logged = msgspec.json.decode(file.attrs["logged_rows"], type=LoggedRows)
            rows = RowLog(location.parent, rank).read(logged)
        else:
            rows = safe_read.read_array(file["rows"])
        arrays, snapshots, evaluations = (
            {
                name: safe_read.read_array(file[group][name])
                for name in file.get(group, ())
            }
            for group in ARRAY_GROUPS
        )
        for name in file.get("runs", ()):
            arrays[name] = _read_runs(file["runs"][name]).decode()
        metadata["exchanges"] = dict(metadata["exchanges"])
        metadata = msgspec.convert(metadata, CheckpointMetadata)
        if metadata["drained"]:  # energy that was not measured is unknown, not zero
            metadata["drained"].setdefault("energy", np.nan)
        return Checkpoint(
            rows=legacy.with_all_columns(rows),
            arrays=arrays,
            copies=snapshots,
            evaluations=evaluations,
            **metadata,
        )


def remove_incomplete(folder: Path) -> None:
    """Remove an incomplete checkpoint from a trial's staging folder."""
    remove(TrialFolder(folder).checkpoint_part)


def discard(folder: Path) -> None:
    """Remove all checkpoints of a trial; a kill never leaves a partial one in place."""
    staging = TrialFolder(folder).checkpoint_part
    remove(staging)
    for location in _complete_locations(folder):
        with suppress(OSError):  # there is none
            location.rename(staging)
        remove(staging)
    progress.remove(folder)


def remove(location: Path) -> None:
    """Remove a complete or partial checkpoint, keeping any other files in its folder.

    If `location` is a symbolic link, only the link is removed.
    """
    with suppress(OSError):  # missing, not a folder, or contains other files
        if location.is_symlink():
            location.unlink()
            return
        for path in list_shards(location):
            path.unlink()
        location.rmdir()
