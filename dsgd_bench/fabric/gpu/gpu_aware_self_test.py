"""The self-test of GPU-aware MPI between nodes: its data, and its rate against staging.

An MPI library that cannot access GPU memory crashes or hangs in it, so a study gives it
its own launch. Each rank sends to a rank on the next host.
"""

import time
from collections.abc import Iterator
from contextlib import closing
from functools import partial

import numpy as np

from dsgd_bench import arrays
from dsgd_bench.arrays import Array
from dsgd_bench.arrays.cuda import Gpu
from dsgd_bench.fabric.base import VectorWindow, WordWindow
from dsgd_bench.fabric.gpu import crash_notice
from dsgd_bench.fabric.gpu.fabric import GpuFabric, GpuTransport
from dsgd_bench.fabric.gpu.ipc_self_test import IpcSelfTest
from dsgd_bench.fabric.mpi.fabric import MpiFabric

LENGTHS = (1, 1001, 2**18 + 1, 2**24)
"""Elements of the test vectors, because a library chooses its protocol by size."""

REPETITIONS = 3

MODELS_PER_WINDOW = 4
"""Size of the test's window. Some GPUs can register only a part of their memory."""

IDLE_SECONDS = 0.5
"""Time for which the target of a timed transfer calls no MPI, as during a gradient."""

WRONG_DATA = "GPU-aware MPI delivered wrong data"


def check_windows(fabric: MpiFabric, gpu: Gpu, model_bytes: int) -> str:
    """Test the windows on ranks that the user has started, which a crash then ends."""
    by_host = sorted(range(fabric.size), key=fabric.nodes().__getitem__)
    with (
        closing(fabric.partition(0).renumber(by_host)) as private,
        crash_notice.announced_test(fabric.rank),
    ):
        return GpuAwareSelfTest(private, gpu, model_bytes).test_windows()


class GpuAwareSelfTest:
    """Collective tests that return why vectors must be staged; empty if they need not.

    The ranks must be ordered by host. `model_bytes` is the size of the largest model.
    """

    def __init__(self, fabric: MpiFabric, gpu: Gpu, model_bytes: int = 0) -> None:
        self._fabric, self._gpu = fabric, gpu
        self._paths = [
            GpuFabric(fabric, gpu, GpuTransport(path, path))
            for path in ("gpu-aware", "staged")
        ]
        hosts = fabric.nodes()
        self._host = list(dict.fromkeys(hosts)).index(hosts[fabric.rank])
        self._shift = shift = max(map(hosts.count, set(hosts)))
        self._target = (fabric.rank + shift) % fabric.size
        self._source = (fabric.rank - shift) % fabric.size
        self._model_length = -(-model_bytes // np.dtype(np.float32).itemsize)
        length = max(self._model_length, LENGTHS[-1])
        self._base = gpu.put(np.resize(np.arange(251, dtype=np.float32), length))
        self._window_length = max(MODELS_PER_WINDOW * self._model_length, length)
        self._round, self._is_correct = 0, True

    def test_messages(self) -> str:
        """Test sends and receives, and the collectives that replace NCCL's."""
        direct, size, rank = self._paths[0], self._fabric.size, self._fabric.rank
        for length in self._iterate_rounds():
            sent = self._make_vector(length, rank)
            received = np.zeros_like(sent)
            for shift in (1, self._shift):  # within a host, MPI has another transport
                self._exchange(direct, sent, received, shift)
                self._check(received, (rank - shift) % size)
            direct.average(sent)
            self._check(sent, (size - 1) / 2, tolerance=0.25)
        ranks = self._gpu.put(np.full(size, rank, np.float32))
        for collective in (direct.all_to_all, lambda _, out: direct.all_gather(out)):
            collective(ranks, out := ranks.copy())
            self._is_correct &= arrays.to_host(out).tolist() == [*range(size)]
        seconds = []
        for fabric in self._paths:
            self._exchange(fabric, sent, received, self._shift)
            self._fabric.barrier()
            started = time.perf_counter()
            for _ in range(REPETITIONS):
                self._exchange(fabric, sent, received, self._shift)
            seconds.append(time.perf_counter() - started)
        return self._conclude(seconds)

    def test_windows(self) -> str:
        """Test puts and gets, with a kernel that reads right after each."""
        with closing(self._fabric.partition(self._host)) as node:
            failure = IpcSelfTest(node, self._gpu).run()
        if failure := next(filter(None, self._fabric.gather(failure)), None):
            return str(failure.cause)
        self._is_correct = True
        direct, helper = self._paths[0], self._paths[0].helper()
        # A library may mistake a new allocation for the freed one, or fail only on a
        # helper thread, on which most algorithms transfer.
        for uses_helper in (False, True):
            window = direct.vectors(self._window_length, self._base)
            puts = direct.words(1)
            if uses_helper:
                helper.start(partial(self._check_window, window, puts))
                helper.join()
            else:
                self._check_window(window, puts)
            puts.free()
            window.free()
            self._gpu.free_unused_memory()
        helper.close()
        return self._conclude([self._time_window(path) for path in self._paths])

    def _check_window(self, window: VectorWindow, puts: WordWindow) -> None:
        fabric, rank, first_round = self._fabric, self._fabric.rank, self._round
        for length in self._iterate_rounds():
            part = slice(self._window_length - length, self._window_length)
            sent = self._make_vector(length, rank)
            window.put(sent, self._target, part)
            window.flush(self._target)
            puts.add(1, self._target, 0)
            fabric.until(lambda: puts.read(rank, 0) == self._round - first_round)
            self._check(window.local[part] + 0, self._source)  # the first kernel reads
            np.negative(sent, out=window.local[part])
            window.sync()
            fabric.barrier()
            window.getting(self._target, part, sent)()
            self._check(-sent, self._target)
            fabric.barrier()
        window.flush(self._target)

    def _time_window(self, fabric: GpuFabric) -> float:
        """Return the seconds of puts and gets, which the hosts make in two turns."""
        window = fabric.vectors(LENGTHS[-1], self._base)
        whole, vector = slice(0, LENGTHS[-1]), self._base[: LENGTHS[-1]].copy()

        def time_transfers() -> float:
            started = time.perf_counter()
            for _ in range(REPETITIONS):
                window.put(vector, self._target, whole)
                window.flush(self._target)
                window.getting(self._target, whole, vector)()
            return time.perf_counter() - started

        seconds = time_transfers()  # the first use registers the memory
        for turn in range(2):
            fabric.barrier()
            if self._host % 2 == turn:
                seconds = time_transfers()
            else:
                time.sleep(IDLE_SECONDS)
        fabric.barrier()
        window.free()
        return seconds

    def _exchange(
        self, fabric: GpuFabric, sent: Array, received: Array, shift: int
    ) -> None:
        with closing(fabric.messages()) as messages:
            messages.receive(received, (fabric.rank - shift) % fabric.size)
            messages.send(sent, (fabric.rank + shift) % fabric.size)
            messages.wait()

    def _iterate_rounds(self) -> Iterator[int]:
        """Yield lengths; each round has other values, so that stale ones are wrong."""
        largest = (self._model_length,) if self._model_length > LENGTHS[-1] else ()
        for length in largest + LENGTHS * REPETITIONS:
            self._round += 1
            yield length

    def _make_vector(self, length: int, rank: float) -> Array:
        vector: Array = self._base[:length] + np.float32(self._round + rank)
        return vector

    def _check(self, vector: Array, rank: float, tolerance: float = 0.0) -> None:
        errors = abs(vector - self._make_vector(vector.size, rank))
        self._is_correct &= bool(np.max(errors) <= tolerance)

    def _conclude(self, seconds: list[float]) -> str:
        if not all(self._fabric.gather(self._is_correct)):
            return WRONG_DATA
        direct, staged = np.max(self._fabric.gather(seconds), axis=0)
        if direct < staged:
            return ""
        return f"GPU-aware MPI took {direct / staged:.1f} times as long as staging"
