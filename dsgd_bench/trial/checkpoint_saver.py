"""Saving of a trial's checkpoints, and the common time at which its ranks resume."""

import platform
import time
from pathlib import Path
from typing import NamedTuple

from msgspec import structs

from dsgd_bench import trace
from dsgd_bench.config.identity import trial_id
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trace.checkpoint import Arrays, Checkpoint
from dsgd_bench.trace.progress import RowLog
from dsgd_bench.trial.scoring.snapshots import Snapshots

ClockOffsets = tuple[tuple[float, float], tuple[float, float]]
"""`Fabric.clock_offset` before and after a run segment."""


class SegmentEnd(NamedTuple):
    """A rank's time origin on rank 0's clock, and the run time that all ranks share."""

    origin: float
    elapsed: float

    @classmethod
    def agree(
        cls, fabric: Fabric, seconds: float, offsets: ClockOffsets
    ) -> "SegmentEnd":
        """Return the end of the last rank, given this rank's own end; collective."""
        origin = fabric.ledger.origin - (offsets[0][0] + offsets[1][0]) / 2
        return cls(origin, fabric.agree((origin, origin + seconds), _span))


def _span(intervals: list[tuple[float, float]]) -> float:
    starts, ends = zip(*intervals, strict=True)
    return float(max(ends) - min(starts))


class CheckpointSaver:
    """Writes the checkpoints of one rank.

    Parameters
    ----------
    trial : Trial
        The trial. If it pauses, its per-step rows go to a `RowLog`.
    folder : Path
        The trial's folder.
    fabric : Fabric
        This rank's fabric.
    shard : ShardWriter
        Has the rows and counters so far.
    snapshots : Snapshots or None
        This rank's snapshots, if it takes any.
    """

    def __init__(
        self,
        trial: Trial,
        folder: Path,
        fabric: Fabric,
        shard: trace.ShardWriter,
        snapshots: Snapshots | None,
    ) -> None:
        self._trial, self._folder, self._fabric = trial_id(trial), folder, fabric
        self._shard, self._snapshots = shard, snapshots
        self._log = RowLog(folder, fabric.rank) if trial.pauses else None

    def save(
        self,
        arrays: Arrays,
        end: SegmentEnd,
        *,
        trained: bool = False,
        evaluations: Arrays | None = None,
    ) -> None:
        """Replace the checkpoint; collective. See `Checkpoint` for the arguments.

        It records an interruption, which only a run that resumes from it will see.
        """
        fabric, log = self._fabric, self._log
        checkpoint: Checkpoint = self._shard.checkpoint(
            arrays,
            self._snapshots.pack() if self._snapshots else {},
            elapsed=end.elapsed,
            origin=end.origin,
            interruption={
                "seconds": end.elapsed,
                "stopped_utc": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
                "host": platform.node(),
            },
            first_row=log.logged.rows if log else 0,
        )
        checkpoint = structs.replace(
            checkpoint, trained=trained, evaluations=evaluations or {}
        )
        trace.checkpoint.write(
            self._folder, fabric.rank, checkpoint, trial=self._trial, log=log
        )
        fabric.barrier()
        if fabric.rank == 0:
            trace.checkpoint.publish(self._folder)
        fabric.barrier()
