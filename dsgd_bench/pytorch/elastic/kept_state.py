"""The state that one rank keeps in memory, and its transfer to other ranks."""

import mmap
import os
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, BinaryIO, Self, cast

import numpy as np
import torch

from dsgd_bench.pytorch.balancing.journal import Journal
from dsgd_bench.pytorch.checkpoints.state import RankState
from dsgd_bench.pytorch.torchrun import keeper

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric


@dataclass
class Summary:
    """The part of a kept state that all ranks compare.

    Attributes
    ----------
    origin : float
        The time at which training began. A node that has met nobody begins anew, so of
        two origins the earlier one is the job's.
    attempt : str
        The same for all ranks that have trained together.
    rank, size : int
        The rank and the number of ranks in that attempt.
    steps, algorithm_steps, global_steps : int
        As in `RankState` and `DistributedOptimizer`.
    is_complete : bool
        Whether all ranks have ended the block together.
    sampler : dict
        The sampler's entries in a state; the position is right only if `is_complete`.
    journal : Journal or None
        The sampler's latest batches otherwise.
    frozen : str
        A fingerprint of the frozen parameters, which are not kept.
    progress : str
        The `LoopSettings.progress` for the next attempt.
    is_averaging : bool
        Whether Local SGD has taken its last step, but not the average that follows it.
    algorithm : str
        The algorithm's name; empty in a state of release 0.5.0 or earlier.
    """

    origin: float
    attempt: str
    rank: int
    size: int
    steps: int
    algorithm_steps: int
    global_steps: int
    is_complete: bool
    sampler: dict[str, Any]
    journal: Journal | None
    frozen: str
    progress: str
    is_averaging: bool = False
    algorithm: str = ""

    @property
    def merit(self) -> tuple[float, int, bool, bool]:
        """A key that is largest for the state from which training should continue."""
        return -self.origin, self.global_steps, self.is_complete, not self.is_averaging


@dataclass
class KeptState:
    """A rank's summary, its state, and the states of the script's own objects.

    `schedulers` holds the arguments of `EpochSchedulers.load`, given a sampler.
    """

    summary: Summary
    state: RankState
    objects: list[Any]
    schedulers: tuple[Any, ...] = ()

    def write(self, file: BinaryIO) -> None:
        """Write the state; it may refer to live tensors on any device."""
        torch.save(self, file)

    @classmethod
    def read(cls, file: BinaryIO) -> Self:
        """Map a file that a rank of this job has written."""
        path = f"/proc/self/fd/{file.fileno()}"
        return cast(Self, torch.load(path, "cpu", weights_only=False, mmap=True))

    @classmethod
    def broadcast(cls, fabric: "MpiFabric", file: BinaryIO | None, root: int) -> Self:
        """Return the state in the `file` of `root`; collective."""
        size = fabric.gather(file and os.fstat(file.fileno()).st_size)[root]
        with keeper.create_file() as received:
            if file is None or fabric.rank != root:
                file = received
                file.truncate(size)
            memory = mmap.mmap(file.fileno(), size)
            fabric.broadcast(np.frombuffer(memory, np.uint8), root)
            return cls.read(file)
