"""Safe reading of traces, shards and checkpoints, which may be damaged HDF5 files.

HDF5 trusts its input. Of 6,000 traces and shards with flipped bits, most made h5py
raise an exception (RuntimeError, KeyError, TypeError, MemoryError, ...), four crashed
the process, and one made it hang. Every complete file therefore ends with a *seal*:
`SEAL_MARKER` and the 32-byte BLAKE2b digest of the preceding bytes. HDF5 ignores such
trailing data, and truncates it when it modifies the file.

A file with a valid seal is unchanged, and a file with an invalid seal is rejected
before HDF5 opens it. A file has no seal if it comes from a killed rank or an older
version, or was modified or truncated. Such a file is first read in a subprocess; see
`trace.inspector`. HDF5's Fletcher32 checksums are not enough, because they cover only
the data, and the crashes come from damaged metadata.
"""

import hashlib
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, BinaryIO

import h5py
import numpy as np
from h5py import h5d, h5s
from numpy.typing import NDArray

from dsgd_bench.errors import AccessError, TraceError
from dsgd_bench.io import files, user_text
from dsgd_bench.io.escape import printable
from dsgd_bench.io.trial_folder import TRACE
from dsgd_bench.trace import inspector

SEAL_MARKER = b"\ndsgd-bench seal\n"
DIGEST_BYTES = 32
SEAL_BYTES = len(SEAL_MARKER) + DIGEST_BYTES
"""Length of a seal in bytes: the marker followed by the digest."""

DEFAULT_ADVICE = "rerun the trial"


def advice_for(path: Path) -> str:
    """Return advice for the user if the trace at `path` cannot be read."""
    is_file = user_text.exists(path) and path.is_file()
    is_trace = is_file and path.suffix == Path(TRACE).suffix
    return DEFAULT_ADVICE if is_trace else f"give a {TRACE} written by dsgd-bench"


def access_error(path: Path, problem: str) -> AccessError:
    """Return the error for a file that the environment keeps from being read."""
    return AccessError(f"{path} may be intact, but cannot be read here: {problem}")


@contextmanager
def translate_errors(path: Path, advice: str = DEFAULT_ADVICE) -> Iterator[None]:
    """Convert any exception in the ``with`` block into a `TraceError` about a file.

    Raises
    ------
    TraceError
        If the block raises any exception. It is an `AccessError` if the environment
        is the cause.
    """
    try:
        yield
    except TraceError:
        raise
    except Exception as error:  # noqa: BLE001 - h5py, JSON and NumPy raise many types
        if problem := files.access_problem(error):
            raise access_error(path, problem) from None
        reason = printable(" ".join(str(error).split())) or type(error).__name__
        if isinstance(error, KeyError):
            reason = f"{reason} is missing"
        elif isinstance(error, OSError) and error.strerror and error.errno:
            reason = printable(error.strerror)
        raise TraceError(f"{path} cannot be read ({reason}): {advice}") from None


@contextmanager
def open_hdf5(path: Path, advice: str = DEFAULT_ADVICE) -> Iterator[h5py.File]:
    """Open an HDF5 file in a ``with`` block, after checking that it is safe to read.

    Raises
    ------
    TraceError
        If the file cannot be read, or if the block raises any exception.
    """
    with translate_errors(path, advice):
        if problem := _check_file(path):
            raise ValueError(problem)
        with ExitStack() as stack:
            source: Path | BinaryIO = path
            if inspector.LOCKING_VARIABLE in os.environ:  # it overrides `locking`
                source = stack.enter_context(path.open("rb"))
            yield stack.enter_context(h5py.File(source, "r", locking=False))


class StoredVariable:
    """A variable of an open file, read with h5py's low-level API.

    The high-level API takes twice as long for the many variables of a trace.
    `open_hdf5` has already established that the dataset is numeric and has a plausible
    size.
    """

    def __init__(self, file: h5py.File, name: str) -> None:
        self._id = h5d.open(file.id, name.encode())
        self.shape: tuple[int, ...] = self._id.shape

    def values(self) -> NDArray[np.float64]:
        """Return the values as float64, regardless of the stored type."""
        values = np.empty(self.shape)
        if values.size:
            self._id.read(h5s.ALL, h5s.ALL, values)
        return values


def read_array(item: Any) -> NDArray[Any]:
    """Return the contents of a dataset.

    Raises
    ------
    ValueError
        If it is not a numeric dataset, or declares more data than the file can hold.
    """
    inspector.check_dataset(item)
    return np.asarray(item[()])


def seal(path: Path) -> None:
    """Append the seal, a digest of the contents, to a complete file.

    Raises
    ------
    OSError
        If the file cannot be written.
    """
    with path.open("r+b") as file:
        digest = hashlib.file_digest(file, _new_digest).digest()
        file.seek(0, os.SEEK_END)
        file.write(SEAL_MARKER + digest)


def _new_digest() -> Any:
    return hashlib.blake2b(digest_size=DIGEST_BYTES)


def _check_file(path: Path) -> str:
    """Return the reason why a file is unsafe to open with HDF5, or "" if it is safe."""
    content_bytes = max(0, files.size(path) - SEAL_BYTES)
    digest = _new_digest()
    with path.open("rb") as file:
        remaining = content_bytes
        while remaining and (block := file.read(min(remaining, 2**20))):
            digest.update(block)
            remaining -= len(block)
        trailer = file.read(SEAL_BYTES)
    if trailer.startswith(SEAL_MARKER):
        matches = digest.digest() == trailer[len(SEAL_MARKER) :]
        return "" if matches else "its checksum does not match"
    digest.update(trailer)
    content = digest.digest()  # cache key: a report reads each file several times
    if content not in _inspection_cache:
        _inspection_cache[content] = inspector.inspect_file(path)
    return _inspection_cache[content]


_inspection_cache: dict[bytes, str] = {}
