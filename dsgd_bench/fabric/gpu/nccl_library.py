"""Adapter for ``cupy.cuda.nccl``: loading, communicators and NCCL's log.

Importing this module needs neither CuPy nor a GPU. NCCL's errors are raised as CuPy's
``NcclError``, which is a `RuntimeError`. In CuPy's ROCm build, the same binding calls
RCCL, which has NCCL's functions, variables and log.
"""

import atexit
import ctypes
import os
import re
import socket
import tempfile
import threading
import time
import warnings
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from importlib import metadata
from pathlib import Path
from typing import Any

from numpy.typing import NDArray

from dsgd_bench.arrays.cuda_environment import list_loaded_libraries
from dsgd_bench.arrays.gpu_platforms import CUDA, likely_platform
from dsgd_bench.arrays.kernels import address
from dsgd_bench.io import printing

SHARING_VARIABLE = "NCCL_MULTI_RANK_GPU_ENABLE"
SHARING_VERSION = (2, 30, 0)
"""First version that accepts several ranks per GPU, if `SHARING_VARIABLE` is 1."""

WHEELS = ("nvidia-nccl-cu12", "nvidia-nccl-cu13")
WHEEL_LIBRARY = "nvidia/nccl/lib/libnccl.so.2"
"""NCCL's packages, and the file that both of them install."""

WARNING_POLL_SECONDS = 0.5
"""Interval at which warnings are copied from the captured log to standard error."""

SIXTEEN_BIT_TYPES = {"float16": 6, "bfloat16": 9}
"""Values of ``ncclDataType_t``; not every version of CuPy names the second one."""


@cache
def _load_wheel() -> None:
    """Load the installed wheel's NCCL, as PyTorch does, unless another one is loaded.

    CuPy prefers the system's NCCL to a wheel outside the environment's own folder, such
    as one from a site's module. Ranks would then use another NCCL than the user's DDP.
    """
    if likely_platform() is not CUDA or list_loaded_libraries("libnccl.so"):
        return
    for name in WHEELS:
        with suppress(metadata.PackageNotFoundError, OSError):
            ctypes.CDLL(str(metadata.distribution(name).locate_file(WHEEL_LIBRARY)))
            return


def _binding() -> Any:
    _load_wheel()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # `load_error` reports a missing library
        from cupy.cuda import nccl
    return nccl


def library_name() -> str:
    """Return ``NCCL``, or ``RCCL`` for AMD GPUs."""
    return likely_platform().collectives


def load_error() -> str:
    """Return why NCCL cannot be loaded; empty if it can."""
    try:
        available, cause = _binding().available, ""
    except ImportError as error:
        available, cause = False, " ".join(str(error.__cause__ or error).split())
    platform = likely_platform()
    folders = [
        {str(wheel.locate_file("")) for wheel in metadata.distributions(name=name)}
        for name in WHEELS
    ]
    if platform is CUDA and set.intersection(*folders):
        return (
            f"{' and '.join(WHEELS)} are installed side by side and overwrite each "
            f"other (pip uninstall {' '.join(WHEELS)}, then install the one for the "
            "CUDA version of CuPy and PyTorch)"
        )
    name, hint = platform.collectives, platform.collectives_hint
    if cause:
        return f"CuPy's {name} binding cannot be imported ({cause}; {hint})"
    file = "libnccl.so.2" if platform is CUDA else "librccl.so.1"
    return "" if available else f"{file} cannot be loaded ({hint})"


def _version_numbers() -> tuple[int, int, int]:
    code = _binding().get_version()
    return code // 10000, code // 100 % 100, code % 100


def version() -> str:
    """Return the version of the loaded library, such as ``2.30.7``."""
    return ".".join(map(str, _version_numbers()))


def allows_shared_gpus() -> bool:
    """Return whether the loaded library accepts several ranks on one GPU."""
    enabled = os.environ.get(SHARING_VARIABLE) == "1"
    return (
        enabled and likely_platform() is CUDA and _version_numbers() >= SHARING_VERSION
    )


def host_id() -> str:
    """Return the name by which NCCL knows this rank's host, if the user has set one."""
    return _user_setting("NCCL_HOSTID")


def create_unique_id() -> bytes:
    """Return the id of a new communicator, and start listening for its ranks."""
    unique_id: bytes = _binding().get_unique_id()
    return unique_id


class NcclCommunicator:
    """An NCCL communicator on the calling thread's GPU.

    Construction blocks until all ranks have joined. The collectives are only queued on
    the CUDA stream whose handle is `stream`.
    """

    def __init__(self, size: int, unique_id: bytes, rank: int, stream: int) -> None:
        self._nccl = nccl = _binding()
        self._comm = nccl.NcclCommunicator(size, unique_id, rank)
        self._size, self._rank, self._stream = size, rank, stream
        self._dtypes = {"f": nccl.NCCL_FLOAT32, "d": nccl.NCCL_FLOAT64}
        # CuPy's destructor would wait for pending collectives, which never complete
        # after a rank has failed. Aborting a destroyed communicator does nothing.
        weakref.finalize(self, self._comm.abort)

    def sum(self, x: NDArray[Any]) -> None:
        """Queue an in-place all-reduce that sums a float32 or float64 vector.

        ``ncclAvg`` would save the division, but NCCL does not reduce in the switch
        (NVLS) with that operator.
        """
        start, dtype = address(x), self._dtypes[x.dtype.char]
        self._comm.allReduce(
            start, start, x.size, dtype, self._nccl.NCCL_SUM, self._stream
        )

    def sum_encoded(self, encoded: NDArray[Any], dtype: str) -> None:
        """Queue a `sum` of bytes that hold ``"bfloat16"`` or ``"float16"`` numbers."""
        start, count = address(encoded), encoded.size // 2
        self._comm.allReduce(
            start,
            start,
            count,
            SIXTEEN_BIT_TYPES[dtype],
            self._nccl.NCCL_SUM,
            self._stream,
        )

    def average_to(self, x: NDArray[Any], root: int) -> None:
        """Queue a reduction that replaces `x` of rank `root` by the average."""
        start, dtype = address(x), self._dtypes[x.dtype.char]
        self._comm.reduce(
            start, start, x.size, dtype, self._nccl.NCCL_AVG, root, self._stream
        )

    def broadcast(self, x: NDArray[Any], root: int) -> None:
        """Queue an in-place broadcast from rank `root`."""
        start, byte = address(x), self._nccl.NCCL_UINT8
        self._comm.broadcast(start, start, x.nbytes, byte, root, self._stream)

    def all_gather(self, values: NDArray[Any]) -> None:
        """Queue an in-place all-gather of one block per rank."""
        start, block = address(values), values.nbytes // self._size
        local_block = start + self._rank * block
        self._comm.allGather(
            local_block, start, block, self._nccl.NCCL_UINT8, self._stream
        )

    def all_to_all(self, values: NDArray[Any], out: NDArray[Any]) -> None:
        """Queue an all-to-all of one block per rank, as grouped sends and receives."""
        block, byte = values.nbytes // self._size, self._nccl.NCCL_UINT8
        source, target = address(values), address(out)
        self._nccl.groupStart()
        try:
            for peer in range(self._size):
                self._comm.send(source + peer * block, block, byte, peer, self._stream)
                self._comm.recv(target + peer * block, block, byte, peer, self._stream)
        finally:
            self._nccl.groupEnd()

    def check(self) -> None:
        """Raise the communicator's asynchronous error, such as a lost connection."""
        self._comm.check_async_error()

    def abort(self) -> None:
        """Cancel the pending collectives and free the communicator."""
        self._comm.abort()

    def destroy(self) -> None:
        """Free the communicator, whose collectives must have completed."""
        self._comm.destroy()


@cache
def _private_log() -> Path:
    """Return the path of an unlinked file, which disappears with this process."""
    descriptor, name = tempfile.mkstemp(prefix="dsgd-bench-nccl-")
    Path(name).unlink()
    return Path(f"/proc/self/fd/{descriptor}")


def _user_setting(name: str) -> str:
    """Return a variable of NCCL from the environment or NCCL's configuration files."""
    if name in os.environ:
        return os.environ[name]
    file = f"{library_name().lower()}.conf"
    personal = os.environ.get("NCCL_CONF_FILE") or os.path.expanduser(f"~/.{file}")  # noqa: PTH111 - no error without a home
    for path in (personal, f"/etc/{file}"):
        with suppress(OSError):
            text = Path(path).read_text(encoding="utf-8", errors="replace")
            if match := re.search(rf"^{name}=(.*)", text, re.MULTILINE):
                return match[1].strip()
    return ""


class _WarningRelay:
    """Copies NCCL's warnings from the private log to standard error until exit."""

    def __init__(self) -> None:
        self._copied_bytes, self._lock = 0, threading.Lock()
        threading.Thread(target=self._follow, daemon=True).start()
        atexit.register(self.copy)

    def copy(self) -> None:
        """Copy the complete lines that were logged since the last call."""
        with self._lock, _private_log().open("rb") as log:
            log.seek(self._copied_bytes)
            text, newline, _ = log.read().rpartition(b"\n")
            self._copied_bytes += len(text + newline)
            for line in text.decode(errors="replace").splitlines():
                if line and "NCCL INFO" not in line:
                    printing.print_stderr(line)

    def _follow(self) -> None:
        while True:
            time.sleep(WARNING_POLL_SECONDS)
            self.copy()


_warning_relay = cache(_WarningRelay)


def _relay_warnings() -> None:
    """Print the new warnings in the private log, if the user has asked for warnings."""
    if _user_setting("NCCL_DEBUG").upper() in ("WARN", "ATTN", "ABORT"):
        _warning_relay().copy()


@contextmanager
def capture_log() -> Iterator[None]:
    """Direct NCCL's start-up log to a private file, unless the user asked for the log.

    Only the log names the network that NCCL chose. NCCL reads these variables once, in
    its first call. They are restored so that they do not enter a trace's provenance.
    With ``NCCL_DEBUG=WARN``, warnings are copied to standard error from then on.
    """
    level = _user_setting("NCCL_DEBUG").upper()
    if level in ("INFO", "TRACE") or _user_setting("NCCL_DEBUG_FILE"):
        yield
        return
    settings = {
        "NCCL_DEBUG": "INFO",
        "NCCL_DEBUG_SUBSYS": "INIT",
        "NCCL_DEBUG_FILE": str(_private_log()),
    }
    previous = {name: os.environ[name] for name in settings if name in os.environ}
    os.environ.update(settings)
    try:
        yield
    finally:
        for name in settings:
            del os.environ[name]
        os.environ.update(previous)
        _relay_warnings()


def _last_logged(pattern: str) -> str:
    """Return the group of the last match of `pattern` in NCCL's log; empty if none."""
    path = _private_log()
    if name := _user_setting("NCCL_DEBUG_FILE"):
        host = socket.gethostname().partition(".")[0]
        path = Path(name.replace("%h", host).replace("%p", str(os.getpid())))
    try:  # the user's log may be a terminal or a pipe, where reading would block
        if not path.is_file():
            return ""
        log = path.read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""
    matches: list[str] = re.findall(pattern, log)
    return matches[-1].strip() if matches else ""


def network() -> str:
    """Return the inter-node network that NCCL chose, such as ``IB`` or ``Socket``."""
    return _last_logged(r"NCCL INFO Using network (.+)") or "unknown"


def explain(error: BaseException) -> str:
    """Return the message of an NCCL error, with the last warning in NCCL's log."""
    message = re.sub(r" \(run with NCCL_DEBUG.*", "", str(error))
    _relay_warnings()  # the job may be aborted before the next poll
    warning = _last_logged(r"NCCL WARN (.+)")
    if "invalid device ordinal" in warning:
        warning += (
            "; each rank must see all GPUs of its node, so replace Slurm's "
            "--gpus-per-task by --gpus-per-node, or add --gpu-bind=none"
        )
    return (
        f"{message}; last {library_name()} warning: {warning}" if warning else message
    )
