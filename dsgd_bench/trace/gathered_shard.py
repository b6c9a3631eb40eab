"""Shards that MPI ranks keep in memory, and send to rank 0 when their trial is over.

A benchmark has many short trials that never resume. A file for each rank and trial
would burden the file system's metadata server, to save only seconds of a crashed trial.
"""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from msgspec import structs

from dsgd_bench.trace.memory_shard import MemoryShardWriter
from dsgd_bench.trace.shard import Shard, TrialMetadata

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

ENERGY_PERIOD_SECONDS = 5.0
"""Seconds between two readings of the energy counters, which wrap around."""


class GatheredShardWriter(MemoryShardWriter):
    """In-memory recorder for one MPI rank, used in the same way as `ShardWriter`.

    Parameters
    ----------
    fabric : MpiFabric
        This rank's fabric, whose ledger is recorded.
    metadata : TrialMetadata
        Metadata of the trial; the trace gets that of rank 0.
    """

    def __init__(self, fabric: "MpiFabric", metadata: TrialMetadata) -> None:
        super().__init__({}, [], fabric, metadata)
        self._fabric = fabric

    @contextmanager
    def recording(self) -> Iterator[None]:
        ended, earlier_rows = threading.Event(), self._ledger.rows

        def read_energy() -> None:
            while not ended.wait(ENERGY_PERIOD_SECONDS):
                self._ledger.energy()

        thread = threading.Thread(target=read_energy, daemon=True)
        thread.start()
        try:
            with super().recording():
                yield
        finally:
            ended.set()
            thread.join()
            self._ledger.rows = earlier_rows  # the fabric may run another trial

    def gather(self) -> dict[int, Shard]:
        """Return the finished shards on rank 0, and none elsewhere; collective."""
        own = self._shards[self._rank]
        return {
            rank: structs.replace(shard, metadata=own.metadata)
            for rank, shard in enumerate(self._fabric.collect(own, 0))
        }

    def _metadata(self) -> dict[str, Any]:
        return {} if self._rank else super()._metadata()
