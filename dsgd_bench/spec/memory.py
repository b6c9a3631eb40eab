"""Records of a trial's memory demand and of its snapshot budget."""

from collections.abc import Sequence

from msgspec import Struct

GIB = 2**30

MIN_SNAPSHOTS = 3
"""Smallest number of snapshots per rank, including the initial model."""

PROVENANCE_KEY = "snapshot_budget"
"""Key of the `SnapshotBudget` in the provenance of a trace."""


class MemoryDemand(Struct, frozen=True, forbid_unknown_fields=True):
    """The memory that a trial needs, counted in model-sized vectors.

    Attributes
    ----------
    vectors : int
        Vectors per rank of the algorithm, the optimizer and the evaluation.
    server_vectors : int
        Additional vectors of all parameter servers together.
    snapshots : int or None
        Most snapshots that a rank can take; None if the number of steps is unknown.
    """

    vectors: int = 0
    server_vectors: int = 0
    snapshots: int | None = None

    @classmethod
    def largest(cls, demands: Sequence["MemoryDemand"]) -> "MemoryDemand":
        """Return the smallest demand that covers all of `demands`."""
        snapshots = [demand.snapshots or 0 for demand in demands]
        return cls(
            max(demand.vectors for demand in demands),
            max(demand.server_vectors for demand in demands),
            max(snapshots) if all(snapshots) else None,
        )


class SnapshotBudget(Struct, frozen=True):
    """The number of snapshots that each rank of a trial may keep.

    Attributes
    ----------
    kept, requested : int
        Maximum number of snapshots with and without the memory budget.
    limited : bool
        Whether the budget costs resolution. A trial of few steps does not need all the
        requested snapshots.
    available_bytes : int or None
        Available memory per rank on which the budget is based, if it was measured.
    """

    kept: int
    requested: int
    limited: bool = False
    available_bytes: int | None = None

    @property
    def is_notable(self) -> bool:
        """Whether memory was measured or is a limit, so that the trace records it."""
        return self.limited or self.available_bytes is not None


def format_gib(nbytes: float) -> str:
    """Format a byte count in GiB, with three significant digits or as an integer."""
    gib = nbytes / GIB
    return f"{gib:.3g} GiB" if gib < 100 else f"{gib:,.0f} GiB"
