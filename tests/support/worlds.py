"""Simulated and MPI ranks on which the contract tests run."""

import os
import sys
import time
import traceback
from functools import cache
from typing import Any, Protocol, cast

from dsgd_bench.fabric.base import Fabric
from dsgd_bench.testing import ranks
from dsgd_bench.testing.ranks import RankFunction

SIZES = (1, 2, 3, 5, 8)
"""Simulated rank counts: the smallest ones, an odd one and a power of two."""

POLL_SECONDS = 1e-3

DEVICE_VARIABLE = "DSGD_BENCH_TEST_DEVICE"
"""Environment variable that selects the device and transport of the contract tests,
such as ``stand-in:ipc``, ``stand-in:nccl`` or ``cuda:staged``. The default is the host.
``stand-in:two-nodes`` pretends two nodes that have passed the test of GPU-aware MPI,
and ``stand-in:two-nodes-staged`` two that have not.
"""

LOOPBACK_NCCL = {
    "NCCL_NET": "Socket",
    "NCCL_SOCKET_IFNAME": "lo",
    "NCCL_RAS_ENABLE": "0",
}
"""Settings for ranks that share a GPU, and have one ``NCCL_HOSTID`` each."""


class Ranks(ranks.RankBackend, Protocol):
    """The interface of the `world` fixture."""

    @property
    def max_ranks(self) -> int:
        """The maximum number of ranks."""


class VirtualRanks(ranks.VirtualRanks):
    max_ranks = max(SIZES)


@cache
def first_ranks_comm(size: int) -> Any:
    """Return a communicator of the first ranks, cached because many tests reuse it."""
    from mpi4py import MPI

    return MPI.COMM_WORLD.Split(int(MPI.COMM_WORLD.rank >= size))


class MpiRanks:
    kind = "mpi"

    @property
    def max_ranks(self) -> int:
        from mpi4py import MPI

        return int(MPI.COMM_WORLD.size)

    def select_cases(self, cases: list[Any]) -> list[Any]:
        chosen = sorted({0, len(cases) // 2, len(cases) - 1})
        return [cases[index] for index in chosen]

    def together(
        self, size: int, work: RankFunction, *, seed: int = 0, **network: Any
    ) -> list[Any]:
        from mpi4py import MPI

        world = MPI.COMM_WORLD
        group, results = first_ranks_comm(size), None
        if world.rank < size:
            results = self._work(group, work)
        request = world.Ibarrier()
        while not request.Test():  # do not spin: the ranks share cores
            time.sleep(POLL_SECONDS)
        return world.bcast(results)

    def _work(self, group: Any, work: RankFunction) -> list[Any]:
        from dsgd_bench.fabric.mpi.fabric import MpiFabric

        try:
            fabric = MpiFabric(group)
            device_fabric = create_device_fabric(fabric)
            results = fabric.gather(work(device_fabric))
            if device_fabric is not fabric:
                device_fabric.close()
            fabric.close()
        except BaseException:  # the other ranks would wait for this one
            traceback.print_exc(file=sys.__stderr__)
            group.Abort(1)
            raise
        return results


def create_device_fabric(fabric: Fabric) -> Any:
    """Return a fabric for the device that `DEVICE_VARIABLE` selects (default: host).

    On the host, ranks use shared memory, or only MPI calls if `DEVICE_VARIABLE` is
    ``mpi``.
    """
    setting = os.environ.get(DEVICE_VARIABLE, "")
    if setting in ("", "mpi"):
        from dsgd_bench.fabric.mpi.shared_memory_fabric import create_host_fabric

        requested = "mpi" if setting or len(fabric.near) == 1 else "shared"
        return create_host_fabric(cast(Any, fabric), cast(Any, requested), 0)
    device, _, transport = setting.partition(":")
    if device == "stand-in":
        from tests.support.gpu import mock_gpu

        mock_gpu.install()
        gpu: Any = mock_gpu.Gpu(fabric.rank)
        if transport == "gpu-aware":
            mock_gpu.make_gpu_aware(fabric)
    else:
        from dsgd_bench import arrays

        gpu = arrays.get_device(device, fabric.rank)
    from dsgd_bench.fabric.gpu.fabric import create_gpu_fabric

    if transport.startswith("two-nodes"):
        from dsgd_bench.fabric.gpu.gpu_aware_verdict import Verdict

        hosts = [f"node{rank % 2}" for rank in range(fabric.size)]
        fabric.nodes = lambda: hosts
        verdict = None
        if transport == "two-nodes":
            mock_gpu.make_gpu_aware(fabric)
            verdict = Verdict("", "", frozenset(hosts))
        return create_gpu_fabric(
            fabric, gpu, "auto", needs_atomics=False, verdict=verdict
        )
    if transport == "nccl":
        from tests.support.gpu import mock_nccl

        if device == "stand-in":
            mock_nccl.install()
        elif len(set(fabric.gather(gpu.identifier))) < fabric.size:
            os.environ.update(LOOPBACK_NCCL, NCCL_HOSTID=str(os.getpid()))
        return create_gpu_fabric(fabric, gpu, "staged", "nccl")
    return create_gpu_fabric(fabric, gpu, cast(Any, transport))
