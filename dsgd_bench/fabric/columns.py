"""Definitions of the per-step columns that the ledger records.

Each dataclass field below is a column. The field's default is its initial value, and
its unit, description and former names become trace metadata. The row layout, the values
reset after each step, the trace variables and their reference page are all
derived from the fields. To add a column, add a field here and the code that updates it.

Columns are fields rather than strings so that the type checker catches misspelled
names.

For vectors of B bytes, the exchanges count these bytes:

- one-sided pairwise averaging: B out and B in, at the initiator;
- a message, put or accumulation: B out per receiver, and B in when it is read;
- an exchange with k servers: B each way at the worker, and B/k at each server;
- an all-gather or all-to-all of n blocks of b bytes: (n - 1) b each way;
- an all-reduce: B each way, although a ring sends 2 (n - 1) / n B.

A server's step handles one message, and a server that never waits is the bottleneck. A
worker's waiting time includes sending its gradient, queueing behind other workers, and
the server's arithmetic.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, fields
from typing import Any

from msgspec import Struct

NAN = float("nan")


class StepColumn(Struct, frozen=True):
    """Metadata of a value that is recorded for every step.

    Attributes
    ----------
    name : str
        Name of the trace variable and of the attribute that code updates.
    unit : str
        ``"s"``, ``"byte"``, ``"count"`` or ``"1"``.
    former_names : tuple of str
        Names of the column in earlier trace schemas.
    stored : bool
        Whether the column is a trace variable. If not, it is only used during merging.
    """

    name: str
    unit: str
    doc: str
    former_names: tuple[str, ...] = ()
    stored: bool = True
    initial: float = 0.0


def _column(
    unit: str, doc: str, *, start: float = 0.0, former: str = "", stored: bool = True
) -> Any:
    """Return a field with the default `start`; `former` lists earlier names."""
    metadata = {
        "unit": unit,
        "doc": doc,
        "former": former,
        "stored": stored,
        "start": start,
    }
    return field(default=start, metadata=metadata)


def _step_value(unit: str, doc: str, **metadata: Any) -> Any:
    return _column(unit, doc, start=NAN, **metadata)


@dataclass
class CategoryTimers:
    """Cumulative seconds spent in each time category."""

    compute: float = _column(
        "s", "gradient computation time, including emulated time but not loading"
    )
    injected: float = _column("s", "injected straggler delay, as measured")
    transfer: float = _column(
        "s", "data transfer time on the training thread", former="moving"
    )
    waiting: float = _column(
        "s", "time spent waiting for other ranks on the training thread"
    )
    update: float = _column(
        "s",
        "model update time: optimizer step, averaging, de-biasing and copying",
        former="mixing",
    )
    snapshot: float = _column(
        "s", "time to copy the model for later evaluation", former="copying"
    )
    group: float = _column(
        "s", "time for the broadcast and reduction among a worker's ranks"
    )
    loading: float = _column(
        "s", "time to read a mini-batch from a dataset, or to wait for its loader"
    )


@dataclass
class TrafficCounters:
    """Byte and message counters, which count the payload submitted for transfer.

    ``out`` counts data that this rank sent or put, and ``in`` counts data that it
    received or fetched. A pairwise average is counted only by the rank that initiates
    it. Control words (locks, versions) are not counted. Traffic among the ranks of one
    worker is counted only in `group_bytes`.

    When a simulation uses a small model as a proxy for a larger one, `scale` is the
    number of bytes on the wire per byte of a vector. A payload grows
    as the model size to the power of `growth`.
    """

    bytes_out: float = _column("byte", "bytes submitted for sending", start=0)
    bytes_in: float = _column("byte", "bytes received or fetched", start=0)
    messages_out: int = _column("count", "messages submitted for sending", start=0)
    messages_in: int = _column("count", "messages received or fetched", start=0)
    group_bytes: float = _column(
        "byte", "intra-node bytes transferred among a worker's ranks", start=0
    )
    scale: float = 1.0
    growth: float = 1.0

    @contextmanager
    def growing(self, power: float) -> Iterator[None]:
        """Scale payloads as the model size to the given `power` within the block."""
        self.growth = power
        yield
        self.growth = 1.0

    @contextmanager
    def counted_as(self, nbytes: float) -> Iterator[None]:
        """Count the transfers of a block as one all-reduce of `nbytes`."""
        before = self.bytes_out, self.bytes_in, self.messages_out, self.messages_in
        yield
        self.bytes_out, self.bytes_in, self.messages_out, self.messages_in = before
        self.swapped(nbytes)

    def sent(self, nbytes: float, messages: int = 1) -> None:
        """Count `nbytes` as submitted for sending."""
        self.bytes_out += nbytes
        self.messages_out += messages

    def received(self, nbytes: float, messages: int = 1) -> None:
        """Count `nbytes` as received or fetched."""
        self.bytes_in += nbytes
        self.messages_in += messages

    def swapped(self, nbytes: float, messages: int = 1) -> None:
        """Count `nbytes` as both sent and received."""
        self.bytes_out += nbytes
        self.bytes_in += nbytes
        self.messages_out += messages
        self.messages_in += messages


@dataclass(kw_only=True)
class StepValues:
    """Per-step values, which are reset after each step; NaN if unknown."""

    injected_asked: float = _column("s", "injected straggler delay, as requested")
    dropped: float = _column("count", "messages discarded by a parameter server")
    loss: float = _step_value("1", "mini-batch training loss")
    samples: float = _step_value("count", "mini-batch size")
    staleness: float = _step_value(
        "count", "gradient staleness, as defined by the attribute dsgd_staleness"
    )
    age: float = _step_value(
        "count", "staleness in steps of the oldest model averaged in this step"
    )
    changes: float = _step_value(
        "count", "writes to the local replica between the model read and the update"
    )
    included: float = _step_value(
        "count", "gradients of all workers contained in the model at the read"
    )
    delivered: float = _step_value(
        "count", "gradients of this rank that have reached every worker"
    )
    weight: float = _step_value("1", "push-sum weight after the step")
    waited_for: float = _step_value("1", "rank for which this rank waited longest")
    meeting_start: float = _step_value(
        "s", "start time of the first collective", stored=False
    )
    meeting_end: float = _step_value(
        "s", "end time of the last collective", stored=False
    )


def _columns_of(record_type: type[Any]) -> tuple[StepColumn, ...]:
    return tuple(
        StepColumn(
            name=definition.name,
            unit=definition.metadata["unit"],
            doc=definition.metadata["doc"],
            former_names=tuple(definition.metadata["former"].split()),
            stored=definition.metadata["stored"],
            initial=definition.metadata["start"],
        )
        for definition in fields(record_type)
        if definition.metadata  # skips `scale` and `growth` of `TrafficCounters`
    )


TIME_COLUMNS, TRAFFIC_COLUMNS, STEP_VALUE_COLUMNS = map(
    _columns_of, (CategoryTimers, TrafficCounters, StepValues)
)

OTHER_COLUMN = StepColumn("other", "s", "step time not attributed to any time category")
"""Unattributed step time. It is computed when shards are merged, so rows omit it."""

ROW_COLUMNS = (
    StepColumn(
        "start", "s", "start time of the step, relative to the start of the run"
    ),
    StepColumn("duration", "s", "step duration, the sum of all time categories"),
    *TIME_COLUMNS,
    StepColumn(
        "overlapped",
        "s",
        "communication time overlapped with computation; not part of duration",
        ("hidden",),
    ),
    StepColumn(
        "flushing",
        "s",
        "time to write the trace on a background thread; not part of duration",
    ),
    *TRAFFIC_COLUMNS,
    *STEP_VALUE_COLUMNS,
)
"""The columns of a ledger row, in order."""

COLUMN_NAMES = tuple(column.name for column in ROW_COLUMNS)
GROUP_COLUMNS = ("group", "group_bytes")
"""Columns that are 0 unless a worker has several ranks; older files lack them."""

OPTIONAL_COLUMNS = ("loading", *GROUP_COLUMNS)
"""Columns that read as 0 in files that lack them, newest first."""

TIME_CATEGORIES = tuple(column.name for column in TIME_COLUMNS)
"""Time categories of the training thread; the remainder of a step is 'other'."""
