"""Fault injection into one rank of a running MPI job, for the CLI tests.

Python imports this module at start-up if its folder is on PYTHONPATH.
DSGD_TEST_SABOTAGE is ``HOW:RANK:FILE``. As soon as the run has written to FILE, rank
RANK raises an exception in its main thread (raise), is killed (kill), stops responding
(stop), or can no longer enlarge files, as on a full disk (full).

Two modes do not wait for FILE: the rank stops during shutdown (stop-leaving), or before
its first trial in a job that runs all trials (stop-between).
"""

import ctypes
import io
import os
import resource
import signal
import sys
import threading
import time
from pathlib import Path

RANKS = ("PMI_RANK", "OMPI_COMM_WORLD_RANK")


def has_rows(shard: Path) -> bool:
    """Return whether a shard would contain steps if its rank were killed now.

    The file size is not enough, because a flush extends the file before it writes the
    header.
    """
    import h5py

    try:
        with h5py.File(io.BytesIO(shard.read_bytes())) as copy:
            return bool(copy["rows"][...].any())
    except (OSError, KeyError, RuntimeError, ValueError):  # in the middle of a flush
        return False


def stop_in(method: str) -> None:
    while (
        module := sys.modules.get("dsgd_bench.fabric.mpi.fabric")
    ) is None or not hasattr(module, "MpiFabric"):
        time.sleep(0.01)
    stop = lambda *_: os.kill(os.getpid(), signal.SIGSTOP)  # noqa: E731
    setattr(module.MpiFabric, method, stop)


def act(how: str, file: Path) -> None:
    if how.startswith("stop-"):
        stop_in({"stop-leaving": "finalize", "stop-between": "split"}[how])
        return
    while not file.exists():
        time.sleep(0.02)
    while not all(map(has_rows, sorted(file.parent.glob("rank-*.h5")))):
        time.sleep(0.05)
    if how == "raise":
        error = ctypes.py_object(ArithmeticError)
        main = ctypes.c_ulong(threading.main_thread().ident)
        ctypes.pythonapi.PyThreadState_SetAsyncExc(main, error)
    elif how == "full":
        size = file.stat().st_size
        resource.setrlimit(resource.RLIMIT_FSIZE, (size, size))
    else:
        number = {"kill": signal.SIGKILL, "stop": signal.SIGSTOP}[how]
        os.kill(os.getpid(), number)


if "DSGD_TEST_SABOTAGE" in os.environ:
    how, rank, file = os.environ["DSGD_TEST_SABOTAGE"].split(":")
    if any(os.environ.get(name) == rank for name in RANKS):
        threading.Thread(target=act, args=(how, Path(file)), daemon=True).start()
