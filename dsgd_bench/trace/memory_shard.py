"""In-memory shards for simulated ranks that share a process.

Writing shards to disk would create thousands of HDF5 files. Data lost in a crash can be
reproduced by running the same study with the same seed.
"""

import struct
from array import array
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, fields
from typing import TYPE_CHECKING, Any, Self, cast

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.columns import COLUMN_NAMES
from dsgd_bench.trace.evaluations import Evaluations
from dsgd_bench.trace.shard import Shard, TrialMetadata

if TYPE_CHECKING:
    from dsgd_bench.trace.segments import SegmentRow

_pack_row = struct.Struct(f"{len(COLUMN_NAMES)}d").pack
"""Converts a row several times as fast as `array.extend`."""


class PackedRows:
    """Ledger rows at 8 bytes per value, a quarter of the size of tuples of floats."""

    def __init__(self) -> None:
        self._numbers = array("d")

    def append(self, row: Iterable[float]) -> None:
        """Add a row."""
        self._numbers.frombytes(_pack_row(*row))

    def clear(self) -> None:
        """Remove all rows."""
        del self._numbers[:]

    def __len__(self) -> int:
        return len(self._numbers) // len(COLUMN_NAMES)

    def table(self) -> NDArray[np.float64]:
        """Return all rows, shape (steps, columns); no row may be added afterwards."""
        numbers = np.frombuffer(self._numbers, np.float64)
        return numbers.reshape(-1, len(COLUMN_NAMES))


@dataclass
class _EarlierSegments:
    """The records of the run segments that have ended; see `Shard` for the fields."""

    tables: list[NDArray[np.float64]] = field(default_factory=list)
    segments: list[tuple[int, float]] = field(default_factory=list)
    rows: int = 0
    counts: Counter[str] = field(default_factory=Counter)
    exchanges: Counter[int] = field(default_factory=Counter)
    drained: dict[str, float] = field(default_factory=dict)


class MemoryShardWriter:
    """In-memory recorder for one rank, used in the same way as `ShardWriter`.

    Parameters
    ----------
    shards : dict of int to Shard
        Receives the finished shard, keyed by rank.
    rows : list of (int, PackedRows)
        Receives this rank and its row buffer, so that it can be read during the run.
    fabric : Fabric
        This rank's fabric, whose ledger is recorded.
    facts : TrialMetadata
        Metadata of the trial, identical on all ranks.

    Attributes
    ----------
    drained : dict
        `StepTimers.drained` if the run completed; the caller sets it before `finish`.
    segment_rows : list of SegmentRow
        This rank's segments if the workers re-formed; likewise set by the caller.
    markers : array or None
        `Marking.readings` if the gradients were marked; likewise set by the caller.
    """

    def __init__(
        self,
        shards: dict[int, Shard],
        rows: list[tuple[int, PackedRows]],
        fabric: Fabric,
        facts: TrialMetadata,
    ) -> None:
        self._shards, self._facts = shards, facts
        self._ledger, self._rank = fabric.ledger, fabric.rank
        self._rows, self._all_rows = PackedRows(), rows
        rows.append((self._rank, self._rows))
        self.drained: dict[str, float] = {}
        self.segment_rows: list[SegmentRow] = []
        self.markers: NDArray[np.float64] | None = None
        self._earlier = _EarlierSegments()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        """Do nothing, because there is no file to close."""

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Record the rows that the ledger receives inside the ``with`` block."""
        self._ledger.rows = cast(Any, self._rows)
        yield

    def end_segment(self, origin: float) -> None:
        """Keep the records of a run segment, so that `recording` can begin another."""
        self._keep_segment(origin)
        self._rows, self.drained = PackedRows(), {}
        self._all_rows.append((self._rank, self._rows))
        self._ledger.counts.clear()
        self._ledger.exchanges.clear()

    def _keep_segment(self, origin: float) -> None:
        earlier = self._earlier
        earlier.segments.append((earlier.rows, origin))
        earlier.tables.append(self._rows.table())
        earlier.rows += len(self._rows)
        earlier.counts.update(self._ledger.counts)
        earlier.exchanges.update(self._ledger.exchanges)
        for name, value in self.drained.items():
            earlier.drained[name] = earlier.drained.get(name, 0.0) + value

    def finish(
        self,
        evaluations: Evaluations,
        offset_start: tuple[float, float],
        offset_end: tuple[float, float],
    ) -> None:
        """Store the finished shard, including evaluations and clock offsets."""
        self._keep_segment(self._ledger.origin - (offset_start[0] + offset_end[0]) / 2)
        records, shards, tables = self._earlier, self._shards, self._earlier.tables
        pairs = np.array(sorted(records.exchanges.items()), np.int64)
        data = {
            each.name: getattr(evaluations, each.name) for each in fields(evaluations)
        }
        if self.segment_rows:
            data["segment_rows"] = np.array(self.segment_rows, np.float64)
        if self.markers is not None:
            data["markers"] = self.markers
        shards[self._rank] = Shard(
            metadata=self._metadata(),
            rows=np.concatenate(tables) if len(tables) > 1 else tables[0],
            data=data | {"exchanges": pairs.reshape(-1, 2)},
            counts=dict(records.counts),
            offset_start=offset_start,
            offset_end=offset_end,
            drained=records.drained,
            segments=records.segments,
        )

    def _metadata(self) -> dict[str, Any]:
        first = next(iter(self._shards.values()), None)
        return self._facts.to_dict() if first is None else first.metadata
