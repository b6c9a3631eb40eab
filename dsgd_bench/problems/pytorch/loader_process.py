"""The program of a rank's loader processes; see `loader_pool`.

The first process builds the workload and forks the loaders, which share its datasets.
It never initializes MPI, so forking is safe. All processes end with the rank, and
ignore the signals with which a batch system asks the rank to stop.
"""

import ctypes
import gc
import os
import pickle
import signal
import socket
import stat
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, NoReturn

from dsgd_bench.errors import DsgdError, LaunchError
from dsgd_bench.host import processes
from dsgd_bench.plugins import loader

if TYPE_CHECKING:
    from dsgd_bench.problems.pytorch.loader_pool import Request

IGNORED_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2)

Reader = Callable[["Request"], object]


def main(channels: Sequence[socket.socket]) -> None:
    """Run one loader per channel until the rank closes the standard input."""
    for number in IGNORED_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    _end_with_parent()
    children = []
    try:
        read = _build_reader()
        gc.collect()  # frees the model
        gc.freeze()  # a collection in a loader would copy the shared pages
        for channel in channels:
            children.append(_fork_loader(channel, channels, read))
            channel.close()
    except DsgdError as error:
        _reply(channels[len(children)], error)
    sys.stdin.buffer.read()
    for pid in children:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def _end_with_parent() -> None:
    if processes.LIBC is not None:
        processes.LIBC.prctl(processes.PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))


def _build_reader() -> Reader:
    """Build the workload that the rank sends, and keep only its datasets."""
    import torch  # only now, so that signals are already ignored during the import

    from dsgd_bench.arrays import HOST
    from dsgd_bench.problems.pytorch.datasets import DatasetSamples
    from dsgd_bench.problems.pytorch.memory import TorchContext
    from dsgd_bench.problems.pytorch.task import ModulePlacement

    try:
        loader.trust(pickle.load(sys.stdin.buffer))
        source, dtype = pickle.load(sys.stdin.buffer)
    except (EOFError, pickle.UnpicklingError):  # the rank has died
        os._exit(1)
    workload, code = source()
    code.project.__enter__()  # for good: pickling a batch looks up its classes
    torch.set_num_threads(1)
    workload = replace(workload, model=torch.nn.Identity(), loss=None, metric=None)
    placement = ModulePlacement(TorchContext(HOST), dtype)
    parts = {
        part: DatasetSamples(workload, part, code, placement)
        for part in ("train", "validation")
        if getattr(workload, part) is not None
    }
    return lambda request: parts[request.part].serve(request)


def _fork_loader(
    channel: socket.socket, channels: Sequence[socket.socket], read: Reader
) -> int:
    sys.stdout.flush()
    try:
        pid = os.fork()
    except OSError as error:
        raise LaunchError(
            f"a loader process cannot be started ({error.strerror}): lower "
            "compute.loaders"
        ) from None
    if pid == 0:
        _end_with_parent()
        for other in set(channels) - {channel}:
            other.close()  # the rank detects a loader's death by its closed channel
        _reopen_files()
        _serve(channel, read)
    return pid


def _reopen_files() -> None:
    """Give this loader its own position in the files that a dataset keeps open."""
    import fcntl

    with suppress(OSError):  # there is no /proc
        for name in os.listdir("/proc/self/fd"):  # noqa: PTH208
            with suppress(OSError):
                old = int(name)
                if old > 2 and stat.S_ISREG(os.fstat(old).st_mode):
                    mode = fcntl.fcntl(old, fcntl.F_GETFL) & (
                        os.O_ACCMODE | os.O_APPEND
                    )
                    new = os.open(f"/proc/self/fd/{old}", mode)
                    os.lseek(new, os.lseek(old, 0, os.SEEK_CUR), os.SEEK_SET)
                    os.dup2(new, old, inheritable=False)
                    os.close(new)


def _serve(channel: socket.socket, read: Reader) -> NoReturn:
    """Answer requests in their order, until the rank closes the channel."""
    requests = channel.makefile("rb")
    try:
        _reply(channel, os.getpid())
        while True:
            request = pickle.load(requests)
            try:
                result = read(request)
            except DsgdError as error:  # raised in the rank if it needs this batch
                result = error
            _reply(channel, result)
    except (EOFError, ConnectionError):
        os._exit(0)
    except BaseException:  # noqa: BLE001 (a loader must not return into its parent's code)
        sys.excepthook(*sys.exc_info())
        os._exit(1)


def _reply(channel: socket.socket, result: object) -> None:
    from dsgd_bench.problems.pytorch import batch_file, loader_pool

    try:
        file = batch_file.write(result)
    except (pickle.PicklingError, AttributeError, TypeError, RuntimeError) as error:
        file = batch_file.write(loader_pool.untransferable(error))
    with file:
        socket.send_fds(channel, [b"."], [file.fileno()])


if __name__ == "__main__":
    main([socket.socket(fileno=int(word)) for word in sys.argv[1:]])
    os._exit(0)  # finalizing PyTorch would delay the rank
