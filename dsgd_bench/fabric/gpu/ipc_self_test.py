"""The self-test of CUDA IPC between the ranks of one host.

Each rank adds to its own part of every rank's vector, which tests reads and writes.

Most GPUs on PCIe lack peer atomics, which only lock-free algorithms need. An addition
then loses updates if another rank adds at the same time. The test could miss that, so
it also asks the driver. All ranks add to the whole of every vector, including their
own: with two ranks, the owner is the only other writer.
"""

from collections.abc import Callable
from contextlib import ExitStack, closing

import numpy as np

from dsgd_bench import arrays
from dsgd_bench.arrays import Array, Scratch, axpy, cuda, memory
from dsgd_bench.arrays.cuda import Gpu
from dsgd_bench.arrays.updates import accumulate
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.gpu import ipc_fallback
from dsgd_bench.fabric.gpu.ipc_fallback import HIDDEN_GPUS, UNSUPPORTED, IpcFailure

TEST_ELEMENTS = 1024
"""Number of elements sent to test a transport."""

ROUNDS, ADDITIONS_PER_ROUND = 4, 25
"""Rounds of the test, and additions per round, rank and vector.

The ranks meet before every round, so that their kernels overlap."""

PEER_ACCESS_UNSUPPORTED = 217
"""The status with which GPUs such as GeForce cards refuse to map a peer's memory."""

Stage = Callable[[], IpcFailure | None]


class IpcSelfTest:
    """Additions to all ranks' vectors, in stages that any rank may fail."""

    def __init__(self, fabric: Fabric, gpu: Gpu, needs_atomics: bool = False) -> None:
        self._fabric, self._gpu, self._needs_atomics = fabric, gpu, needs_atomics
        self._allocations, self._mappings = ExitStack(), ExitStack()
        self._targets: list[Array] = []
        self._failure: IpcFailure | None = None
        # Different GPUs have the same number if a rank does not see them all.
        self._numbers = set(fabric.gather(gpu.number))
        self._has_hidden = len(self._numbers) < len(set(fabric.gather(gpu.identifier)))

    def run(self) -> IpcFailure | None:
        """Return why IPC does not work, equally on all ranks; None if it works."""
        if self._run_stage("export memory for IPC", self._allocate):
            handles = self._fabric.gather(self._own.handle)
            self._test_additions(handles)
        # A vector may be freed only after all ranks have closed it.
        self._run_stage("unmap a peer's memory", self._mappings.close)
        self._run_stage("free memory for IPC", self._allocations.close)
        return self._failure

    def _test_additions(self, handles: list[bytes]) -> None:
        adding = "add to a peer's memory"
        stages: list[tuple[str, Stage]] = [
            ("map a peer's memory", lambda: self._map(handles)),
            (adding, lambda: self._add(0.0, 1)),  # the first launch compiles the kernel
            *[(adding, lambda: self._add(1.0, ADDITIONS_PER_ROUND))] * ROUNDS,
            ("read memory that peers have added to", self._check_sums),
        ]
        for action, stage in stages:
            if not self._run_stage(action, stage):
                return

    def _run_stage(self, action: str, stage: Stage) -> bool:
        """Run a stage, and return whether no rank has failed so far; collective."""
        try:
            failure = stage()
        except Exception as error:  # noqa: BLE001 (the other ranks would wait)
            cause = " ".join(str(error).split()) or type(error).__name__
            cause = f"the GPU driver cannot {action} ({cause})"
            if self._has_hidden:
                failure = IpcFailure(HIDDEN_GPUS, cause)
            elif getattr(error, "status", None) == PEER_ACCESS_UNSUPPORTED:
                failure = IpcFailure(UNSUPPORTED, "the GPUs have no peer access")
            else:
                failure = IpcFailure(UNSUPPORTED, cause)
        failures = self._fabric.gather(failure)
        self._failure = self._failure or next(filter(None, failures), None)
        return not self._failure

    def _allocate(self) -> None:
        def allocate() -> memory.IpcVector:
            vector = memory.IpcVector(TEST_ELEMENTS, np.float32)
            return self._allocations.enter_context(closing(vector))

        self._own, self._ones = allocate(), allocate()
        self._ones.vector[...] = 1.0

    def _map(self, handles: list[bytes]) -> IpcFailure | None:
        for rank, handle in enumerate(handles):
            if rank == self._fabric.rank:
                self._targets.append(self._own.vector)
                continue
            try:
                peer = memory.PeerIpcVector(handle, TEST_ELEMENTS, np.float32)
            except OverflowError:
                if cuda.cupy_version() == ipc_fallback.FAULTY_CUPY_VERSION:
                    return ipc_fallback.FAULTY_CUPY
                raise
            self._targets.append(self._mappings.enter_context(closing(peer)).vector)
        return None

    def _add(self, value: float, times: int) -> None:
        ones = self._ones.vector
        scratch, part = Scratch(ones), slice(None)
        add = accumulate if self._needs_atomics else axpy
        if not self._needs_atomics:
            rank, size = self._fabric.rank, self._fabric.size
            part = slice(ones.size * rank // size, ones.size * (rank + 1) // size)
        for target in self._targets:  # in the same order on all ranks, to contend
            for _ in range(times):
                add(value, ones[part], target[part], scratch)
        cuda.finish()

    def _check_sums(self) -> IpcFailure | None:
        writers = self._fabric.size if self._needs_atomics else 1
        expected = ROUNDS * ADDITIONS_PER_ROUND * writers
        is_correct = (arrays.to_host(self._own.vector) == expected).all()
        if self._needs_atomics:
            peers = self._numbers - {self._gpu.number}
            is_atomic = is_correct and all(map(self._gpu.has_atomics_with, peers))
            return None if is_atomic else ipc_fallback.NOT_ATOMIC
        if is_correct:
            return None
        return IpcFailure(UNSUPPORTED, "writes to a peer's GPU memory are lost")
