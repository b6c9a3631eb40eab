"""Storage for gathered tensors: host memory, or a mapped scratch file.

The states of all ranks together can exceed a node's memory. On their way into a
checkpoint they are therefore kept in a file, of which only the pages in use are mapped.
Where files cannot be mapped, as on Cray's DVS and some FUSE mounts, the folder of
temporary files is the next choice, and host memory the last.
"""

import math
import mmap
import os
import tempfile
import weakref
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path

import torch

from dsgd_bench.io import files

ALIGNMENT_BYTES = 64
MIN_FILE_BYTES = 2**20

_MAPPINGS = weakref.WeakSet[mmap.mmap]()


class _ScratchFiles:
    """Allocates bytes in nameless files, which vanish with their last tensor."""

    def __init__(self, folder: Path | None) -> None:
        self._folders = [None] if folder is None else [folder, None]
        self._mapping: mmap.mmap | None = None
        self._descriptor = -1
        self._used = self._total = 0

    def allocate(self, nbytes: int) -> torch.Tensor:
        while self._folders:
            folder = self._folders[0]
            try:
                return self._allocate_in(folder, nbytes)
            except OSError as error:
                is_full = error.errno in files.DISK_FULL_ERRNOS
                if is_full and folder is not None:  # the checkpoint would not fit
                    raise
                self.close()
                del self._folders[0]
        return torch.empty(nbytes, dtype=torch.uint8, device="cpu")

    def _allocate_in(self, folder: Path | None, nbytes: int) -> torch.Tensor:
        mapping = self._mapping
        if mapping is None or self._used + nbytes > len(mapping):
            mapping = self._add_file(folder, max(nbytes, self._total, MIN_FILE_BYTES))
        start = self._used
        if hasattr(os, "posix_fallocate"):  # or a full disk would cause SIGBUS
            os.posix_fallocate(self._descriptor, start, nbytes)
        self._used += nbytes + -nbytes % ALIGNMENT_BYTES
        self._total += nbytes
        return torch.frombuffer(mapping, dtype=torch.uint8, count=nbytes, offset=start)

    def _add_file(self, folder: Path | None, nbytes: int) -> mmap.mmap:
        self.close()
        if folder is not None:
            folder.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryFile(dir=folder) as file:
            file.truncate(nbytes)
            self._descriptor = os.dup(file.fileno())
        self._mapping, self._used = mmap.mmap(self._descriptor, nbytes), 0
        _MAPPINGS.add(self._mapping)
        return self._mapping

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
        self._descriptor, self._mapping = -1, None


_SCRATCH = ContextVar[_ScratchFiles | None]("scratch files", default=None)


@contextmanager
def on_disk(folder: Path | None) -> Iterator[None]:
    """Make `allocate` use `folder`, or for None the folder of temporary files."""
    token = _SCRATCH.set(scratch := _ScratchFiles(folder))
    try:
        yield
    finally:
        _SCRATCH.reset(token)
        scratch.close()


def allocate(shape: Sequence[int], dtype: torch.dtype) -> torch.Tensor:
    """Return an uninitialized, contiguous tensor on the host."""
    nbytes, scratch = math.prod(shape) * dtype.itemsize, _SCRATCH.get()
    if scratch is None or nbytes < mmap.PAGESIZE:
        return torch.empty(tuple(shape), dtype=dtype, device="cpu")
    return scratch.allocate(nbytes).view(dtype).view(tuple(shape))


def release_pages() -> None:
    """Unmap the pages of the scratch files from this process; the values remain."""
    for mapping in _MAPPINGS:
        mapping.madvise(mmap.MADV_DONTNEED)
