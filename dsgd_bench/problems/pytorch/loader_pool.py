"""A rank's loader processes, which read the batches of a workload ahead of their use.

The rank never forks, because that can corrupt memory that MPI has registered. It starts
one new interpreter, `loader_process`, which builds the datasets and forks the loaders.
"""

import io
import os
import pickle
import selectors
import socket
import subprocess
import sys
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from dsgd_bench.errors import ConfigError, DsgdError, LaunchError
from dsgd_bench.host import cpu_contention
from dsgd_bench.plugins import loader
from dsgd_bench.problems.pytorch import batch_file

SERVER_MODULE = "dsgd_bench.problems.pytorch.loader_process"

BATCHES_PER_LOADER = 2
"""Batches that are requested ahead from each loader, as PyTorch's DataLoader does."""

EXIT_SECONDS = 10.0
"""Time that the loaders' parent has to end them and itself, before it is killed."""

ENVIRONMENT = {
    **dict.fromkeys(
        ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"), "1"
    ),
    "MPI4PY_RC_INITIALIZE": "0",  # the user's module may import mpi4py
    "TOKENIZERS_PARALLELISM": "false",
}
"""Variables of the loaders. Thread pools would not survive the fork."""


class Request(NamedTuple):
    """A batch: the part of the workload, its samples, and the seed of its step.

    An evaluation batch has no seed, since its samples determine its random numbers.
    """

    part: str
    numbers: tuple[int, ...]
    seed: int | None = None


class LoaderPool:
    """Loader processes with their queues of requests.

    Parameters
    ----------
    source : callable
        Returns the workload and its `UserCode` in a new interpreter; it is pickled.
    dtype : torch.dtype
        Floating-point type of the batches.

    Attributes
    ----------
    depth : int
        Number of batches that should be requested beyond the one that is needed.
    """

    def __init__(self, count: int, source: Callable[[], object], dtype: object) -> None:
        self.depth = BATCHES_PER_LOADER * count
        self._queues: dict[socket.socket, deque[Request]] = {}
        self._wanted: dict[bool, Sequence[Request]] = {}
        self._ready: dict[Request, io.BufferedIOBase] = {}
        self._selector = selectors.DefaultSelector()
        self._pids: set[int] = set()
        self._server = self._start_server(count)
        try:
            self._set_up(source, dtype)
        except BaseException:
            self._server.kill()
            self.close()
            raise

    def _start_server(self, count: int) -> subprocess.Popen[bytes]:
        """Start the loaders' parent; without ``preexec_fn``, Python uses vfork."""
        ours, theirs = zip(*(socket.socketpair() for _ in range(count)), strict=True)
        for channel in ours:
            self._queues[channel] = deque()
            self._selector.register(channel, selectors.EVENT_READ, channel)
        descriptors = [channel.fileno() for channel in theirs]
        path = {"PYTHONPATH": os.pathsep.join(map(str, sys.path))}
        try:
            return subprocess.Popen(
                [sys.executable, "-P", "-m", SERVER_MODULE, *map(str, descriptors)],
                stdin=subprocess.PIPE,
                env=os.environ | ENVIRONMENT | path,
                pass_fds=descriptors,
            )
        except OSError as error:
            raise LaunchError(
                f"loader processes cannot be started ({error.strerror}): lower "
                "compute.loaders"
            ) from None
        finally:
            for channel in theirs:
                channel.close()

    def _set_up(self, source: Callable[[], object], dtype: object) -> None:
        """Send the workload, and wait until every loader has answered with its PID."""
        if pipe := self._server.stdin:
            with suppress(BrokenPipeError):  # `_receive` reports it
                pickle.dump(loader.trusted_sources(), pipe)
                pickle.dump((source, dtype), pipe, pickle.HIGHEST_PROTOCOL)
                pipe.flush()
        for channel in self._queues:
            with _receive(channel) as file:
                self._pids.add(_result(file))
        cpu_contention.own_processes.update(self._pids)

    def fetch(self, needed: Request, upcoming: Iterable[Request]) -> Any:
        """Return a batch, and have the `upcoming` ones read in the meantime.

        Earlier requests that are not repeated are dropped. Training and evaluation do
        not drop each other's.

        Raises
        ------
        DsgdError
            If reading the batch has failed, or a loader has died.
        """
        self._wanted[needed.seed is None] = requests = [needed, *upcoming]
        self._collect(timeout=0.0)
        for request in requests:
            queues = self._queues.items()
            if request not in self._ready and all(request not in q for _, q in queues):
                channel, queue = min(queues, key=lambda each: len(each[1]))
                with suppress(ConnectionError):  # `_receive` reports it
                    channel.sendall(pickle.dumps(request), socket.MSG_NOSIGNAL)
                queue.append(request)
        while needed not in self._ready:
            self._collect(timeout=None)
        return _result(self._ready[needed])

    def _collect(self, timeout: float | None) -> None:
        """Take the finished batches, and free those that are no longer wanted."""
        while events := self._selector.select(timeout):
            for key, _ in events:
                file = _receive(key.data)
                self._ready[self._queues[key.data].popleft()] = file
            timeout = 0.0
        for request in self._ready.keys() - set().union(*self._wanted.values()):
            self._ready.pop(request).close()

    def close(self) -> None:
        """End the loaders, even in the middle of a batch."""
        cpu_contention.own_processes.difference_update(self._pids)
        self._selector.close()
        for channel in self._queues:
            channel.close()
        for file in self._ready.values():
            file.close()
        try:
            self._server.communicate(timeout=EXIT_SECONDS)  # closes its input
        except subprocess.TimeoutExpired:
            self._server.kill()
            self._server.wait()


def _receive(channel: socket.socket) -> io.BufferedIOBase:
    """Wait for a loader's next file."""
    descriptors: list[int] = []
    with suppress(ConnectionError):
        descriptors = socket.recv_fds(channel, 1, 1)[1]
    if not descriptors:
        raise LaunchError(
            "a loader process has died, perhaps for lack of memory: lower "
            "compute.loaders, or set it to 0 to read the samples in the rank"
        )
    return os.fdopen(descriptors[0], "rb")


def _result(file: io.BufferedIOBase) -> Any:
    try:
        result = batch_file.read(file)
    except (pickle.UnpicklingError, AttributeError, ImportError, TypeError) as error:
        raise untransferable(error) from None
    if isinstance(result, DsgdError):
        raise result
    return result


def untransferable(error: Exception) -> ConfigError:
    """Return the error for a batch that cannot be pickled or unpickled."""
    return ConfigError(
        "a loader process cannot pass on the workload's batch "
        f"({loader.describe_exception(error)}): make collate return tensors in tuples, "
        "lists or dicts, or set compute.loaders = 0"
    )
