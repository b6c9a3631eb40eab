"""The stage between nodes of a 16-bit all-reduce of vectors in shared memory.

A rank packs its part of the node's sum into the first vector, sums that with the same
part of the other nodes, and unpacks the mean into all vectors of its node.
"""

from collections import deque
from typing import NamedTuple

from mpi4py import MPI

from dsgd_bench.arrays import Array
from dsgd_bench.arrays.host_codecs import Bytes
from dsgd_bench.arrays.sixteen_bit import SixteenBitFormat, free_bytes, packed_bytes
from dsgd_bench.fabric.mpi.large_counts import check_count
from dsgd_bench.fabric.sixteen_bit_sum import ChunkedSum, SumGroup

SCATTER_TAG, GATHER_TAG = 0, 1
"""Each phase is in order on all ranks, but they may interleave the two differently."""


class _Requests:
    """A `sixteen_bit_sum.Channel` whose completion can be tested."""

    def __init__(self, comm: MPI.Intracomm, tag: int) -> None:
        self._comm, self._tag = comm, tag
        self._requests: list[MPI.Request] = []

    def send(self, values: Bytes, rank: int) -> None:
        check_count(values.size)
        self._requests.append(self._comm.Isend(values, rank, self._tag))

    def receive(self, out: Bytes, rank: int) -> None:
        self._requests.append(self._comm.Irecv(out, rank, self._tag))

    def test(self) -> bool:
        return MPI.Request.Testall(self._requests)


class _Transfer(NamedTuple):
    parts: list[Array]
    form: SixteenBitFormat
    total: ChunkedSum
    requests: _Requests


class SixteenBitTransfers:
    """Non-blocking averages over `comm`, which has one rank of each node.

    `size` is the number of ranks on all nodes, and `width` the most on one. A node's
    sum is divided by `width` before it is rounded, so that float16 does not overflow.
    """

    def __init__(self, comm: MPI.Intracomm, size: int, width: int) -> None:
        self._comm, self._node_scale = comm, 1 / width
        self._group = SumGroup(range(comm.size), comm.rank, comm.size, width / size)
        self._scattering: deque[_Transfer] = deque()
        self._gathering: deque[_Transfer] = deque()

    def start(self, parts: list[Array], form: SixteenBitFormat) -> None:
        """Start averaging this rank's part of each vector of the node."""
        packed = form.pack_sum(parts, self._node_scale)
        total = ChunkedSum(self._group, packed, free_bytes(parts[0]))
        requests = _Requests(self._comm, SCATTER_TAG)
        total.scatter(requests)
        self._scattering.append(_Transfer(parts, form, total, requests))

    def finish_oldest(self) -> bool:
        """Advance all averages, and return whether this has completed the oldest."""
        while self._scattering and self._scattering[0].requests.test():
            parts, form, total, _ = self._scattering.popleft()
            requests = _Requests(self._comm, GATHER_TAG)
            total.reduce(form)
            total.gather(requests)
            self._gathering.append(_Transfer(parts, form, total, requests))
        if not (self._gathering and self._gathering[0].requests.test()):
            return False
        (first, *others), form, _, _ = self._gathering.popleft()
        for part in others:
            form.decode(packed_bytes(first), part)
        form.unpack(first)
        return True
