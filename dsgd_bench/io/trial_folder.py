"""Layout of a trial's folder: file names, and the marker files that give its status.

All names are defined here, because the ranks, the runs that resume or skip a trial, the
report and batch jobs must agree on them. The module depends on neither the trial record
nor HDF5, so every command can import it.

The markers let processes on any hosts share a results folder without communicating.
`READY` takes precedence over `ERROR`, and `ERROR` over `STOPPED`. Only the process that
holds a trial's locks writes its other files, and it deletes only the kinds of file that
it creates.
"""

import enum
import re
from contextlib import suppress
from pathlib import Path

from msgspec import Struct

from dsgd_bench.io import files
from dsgd_bench.io.omission_reason import OmissionReason

READY, OMITTED, ERROR, STOPPED = "READY", "OMITTED", "ERROR", "STOPPED"
"""Marker files that record how a trial ended."""

INTERRUPTED = "interrupted"
"""First word of the reason in `ERROR` if a signal has ended the command."""

NOT_RUN = "not run, because another trial of this form has failed"
"""The stored reason in `ERROR` that marks a trial as left out; do not reword it."""

KILLS = ".kills"
"""File with the number of earlier runs in a row that ended without any marker file."""

JOB, LOG, TRACE = "job.json", "log.txt", "trace.h5"
"""The ranks' input, their printed output, and their merged trace."""

STAGE_FOLDERS = ("_probes", "_pilot", "_searches")
"""Subfolders of a study for its probes, its pilot's runs and its searches."""

SEEDS = "seeds.json"
"""The trial's samples on simulated seeds; see `trace.seed_record`."""

LOCK, LEASE = ".lock", ".claim"
"""The lock file (within a host) and lease file (across hosts) of the folder's owner."""

PROBE_PREFIX = ".probe-"
"""Start of the name of a file that tests whether the ranks share a folder."""

CHECKPOINT = "checkpoint"
CHECKPOINT_PART, CHECKPOINT_OLD = f"{CHECKPOINT}.part", f"{CHECKPOINT}.old"
"""Checkpoint folders: the last complete one, the one being written, the previous."""

PROGRESS = "progress"
"""Folder of the files that grow beside the checkpoints; see `trace.progress`."""

PROGRESS_FILE_PATTERN = re.compile(
    r"rank-\d{4,}\.(rows|evaluations)|epoch\.json|\.model-(average|worker|final)"
    rf"|{re.escape(files.SCRATCH_PREFIX)}[0-9a-f]+"
)
"""Pattern of the files that a run leaves in `PROGRESS`."""

SHARDS = "rank-*.h5"
"""Glob pattern of the per-rank trace and checkpoint shards; also shown in messages."""

MODELS, MODEL_SUFFIXES = ("target", "final"), (".npz", ".safetensors")
"""The models that a trial can save, and the extensions of their files."""

RUN_FILE_PATTERN = re.compile(
    r"log\.txt|seeds\.json|\.kills|(\.?trace(-\d+)?|rank-\d{4,})\.h5"
    r"|model-(target|final)\.(npz|safetensors)|\.model-(average|worker|final)"
    rf"|\.(claim-.*|clock-.*|probe)-\d+|{re.escape(files.SCRATCH_PREFIX)}[0-9a-f]+"
)
"""Pattern of the files that a run leaves in a trial's folder, except markers and `JOB`.
Names that contain a PID or start with a dot are temporary files."""

UNWRITTEN_REASON = (
    "the reason could not be written, probably because the disk was full: free some "
    "space, and run the study again"
)
"""The reason of a trial whose failure marker is empty."""


class TrialOutcome(enum.StrEnum):
    """The status of a trial according to its folder, as printed in reports."""

    FINISHED = "finished"
    FAILED = "failed"
    STOPPED = "stopped"
    MISSING = "missing"
    """Never run, or interrupted."""

    OMITTED = "omitted"
    """Left out by a benchmark, because it does not fit the memory or the time."""

    UNREADABLE = "unreadable"
    """Finished, with a trace that cannot be read."""


MARKER_OUTCOMES = {
    READY: TrialOutcome.FINISHED,
    OMITTED: TrialOutcome.OMITTED,
    ERROR: TrialOutcome.FAILED,
    STOPPED: TrialOutcome.STOPPED,
}
"""The outcome for each marker file, in order of precedence."""

MARKER_FILES = frozenset(MARKER_OUTCOMES)
STARTED_FILES = MARKER_FILES | {JOB, TRACE}
"""A folder in which a trial was ever started has at least one of these files."""


def shard_path(folder: Path, rank: int) -> Path:
    """Return the path of a rank's trace or checkpoint shard."""
    return folder / f"rank-{rank:04d}.h5"


def list_shards(folder: Path) -> list[Path]:
    """Return the shards in a folder, in arbitrary order."""
    return list(folder.glob(SHARDS))


def shard_rank(shard: Path) -> int | None:
    """Return the rank in a shard's file name, or None if the name has none."""
    number = shard.stem.removeprefix("rank-")
    return int(number) if number.isascii() and number.isdigit() else None


class TrialFolder(Struct, frozen=True):
    """The folder of one trial, which need not exist yet."""

    path: Path

    def __str__(self) -> str:
        return str(self.path)

    @property
    def name(self) -> str:
        """The folder name: the trial id, possibly as computed by an earlier version."""
        return self.path.name

    @property
    def ready(self) -> Path:
        """The marker file of a finished trial."""
        return self.path / READY

    @property
    def omitted(self) -> Path:
        """The marker file of a trial that a benchmark left out, with the reason."""
        return self.path / OMITTED

    @property
    def error(self) -> Path:
        """The marker file of a failed trial, which contains the reason."""
        return self.path / ERROR

    @property
    def stopped(self) -> Path:
        """The marker file of a trial that was stopped in order to be continued."""
        return self.path / STOPPED

    @property
    def job(self) -> Path:
        """The job file that the ranks read."""
        return self.path / JOB

    @property
    def log(self) -> Path:
        """The log of the ranks' output."""
        return self.path / LOG

    @property
    def trace(self) -> Path:
        """The merged trace of all ranks."""
        return self.path / TRACE

    @property
    def seeds(self) -> Path:
        """The record of the simulated seeds."""
        return self.path / SEEDS

    @property
    def lock(self) -> Path:
        """The lock file, which excludes other processes on the same host."""
        return self.path / LOCK

    @property
    def lease(self) -> Path:
        """The lease file, which excludes processes on other hosts."""
        return self.path / LEASE

    @property
    def checkpoint(self) -> Path:
        """Folder of the last complete checkpoint."""
        return self.path / CHECKPOINT

    @property
    def checkpoint_part(self) -> Path:
        """Folder of the checkpoint that is being written."""
        return self.path / CHECKPOINT_PART

    @property
    def checkpoint_old(self) -> Path:
        """Folder of the previous checkpoint while it is being replaced."""
        return self.path / CHECKPOINT_OLD

    @property
    def progress(self) -> Path:
        """Folder of the files that grow beside the checkpoints."""
        return self.path / PROGRESS

    def model(self, name: str, suffix: str) -> Path:
        """Return the path of one of the `MODELS`."""
        return self.path / f"model-{name}{suffix}"

    def models(self) -> dict[str, Path]:
        """Return the files of the saved models, keyed by ``target`` and ``final``."""
        return {
            name: self.model(name, suffix)
            for name in MODELS
            for suffix in MODEL_SUFFIXES
            if self.model(name, suffix).is_file()
        }

    @property
    def outcome(self) -> TrialOutcome:
        """The outcome according to the marker files, without reading the trace."""
        for marker, outcome in MARKER_OUTCOMES.items():
            if self.has_failed if marker == ERROR else (self.path / marker).exists():
                return outcome
        return TrialOutcome.MISSING

    @property
    def was_interrupted(self) -> bool:
        """Whether a signal from outside has ended the trial's last run."""
        return self.reason.startswith(f"{INTERRUPTED}:")

    @property
    def has_failed(self) -> bool:
        """Whether a failure is recorded, which an interruption is not."""
        return self.error.exists() and not self.was_interrupted

    def has_failed_since(self, since: float) -> bool:
        """Return whether a failure was recorded after `since` (file system time)."""
        try:
            return self.error.stat().st_mtime > since and not self.was_interrupted
        except OSError:
            return False

    @property
    def is_settled(self) -> bool:
        """Whether the trial is finished or omitted, so that it is not run again."""
        return self.ready.exists() or self.omitted.exists()

    @property
    def omission(self) -> OmissionReason:
        """The reason why the trial was omitted; empty if it is not recorded."""
        try:
            return OmissionReason.read(files.read_text(self.omitted).strip())
        except OSError:
            return OmissionReason.read("")

    def omit(self, reason: str) -> None:
        """Record that a benchmark leaves the trial out."""
        files.write_text(self.omitted, OmissionReason.read(reason).serialize() + "\n")

    @property
    def reason(self) -> str:
        """The failure reason, or why it is unknown; empty if the trial did not fail."""
        try:
            return files.read_text(self.error).strip() or UNWRITTEN_REASON
        except FileNotFoundError:
            return ""
        except OSError as error:
            return f"{self.error} cannot be read ({error.strerror or error})"

    def records(self) -> list[Path]:
        """Return the files that runs produce: markers, log, trace, shards and models.

        The job file is excluded, because it identifies the folder as dsgd-bench's. The
        lock and lease are excluded, because the calling command holds them.
        """
        return [
            path
            for path in self.path.iterdir()
            if path.name in MARKER_FILES or RUN_FILE_PATTERN.fullmatch(path.name)
        ]

    def fail(self, reason: str) -> bool:
        """Record the failure reason; return False if one was already recorded."""
        try:
            with self.error.open("x", encoding="utf-8", errors="replace") as file:
                file.write(reason + "\n")
        except FileExistsError:
            return False
        except OSError:
            return True  # not writable, so let the caller at least print it
        return True

    def first_failure_reason(self, reason: str) -> str:
        """Return the first recorded failure reason, or record and return `reason`.

        An empty marker file means that the disk was full when a rank wrote it.
        """
        self.fail(reason)
        with suppress(OSError):
            if first := files.read_text(self.error).strip():
                return first
            files.write_text(self.error, reason + "\n")
        return reason
