"""A cache of the digests of traces, for the duration of one command.

The progress display, a benchmark's pilot and confirmations, a sweep's seeds and the
report all need the same traces. Reading them each time can take longer than simulating.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from pathlib import Path
from typing import TYPE_CHECKING, TypeAlias

from dsgd_bench.errors import DsgdError

if TYPE_CHECKING:
    from dsgd_bench.analysis.metrics.trace_digest import TraceDigest

_Cache: TypeAlias = "dict[Path, tuple[tuple[int, ...], TraceDigest]]"
"""The version of each file that was read, and its digest."""

_active: ContextVar["_Cache | None"] = ContextVar("run_cache", default=None)


@contextmanager
def enabled() -> Iterator[None]:
    """Keep the results of `read_digest` until the block ends."""
    token = _active.set({})
    try:
        yield
    finally:
        _active.reset(token)


def read_digest(path: Path) -> "TraceDigest":
    """Return the digest of a trace file, from the cache unless the file has changed.

    Raises
    ------
    TraceError
        If the file is missing or damaged.
    """
    # Ranks import this module, but rarely need the analysis.
    from dsgd_bench.analysis.metrics.trace_digest import digest_trace
    from dsgd_bench.trace.reader import open_trace

    cache, version = _active.get(), _read_version(path)
    if cache and path in cache and cache[path][0] == version:
        return cache[path][1]
    digest = digest_trace(open_trace(path))
    if cache is not None:
        cache[path] = version, digest
    return digest


def read_ending(path: Path) -> tuple[str, bool]:
    """Return a trace's status, and whether it met its target; this fills a cache."""
    from dsgd_bench.trace.reader import open_trace

    if _active.get() is not None:
        digest = read_digest(path)
        return digest.status, digest.metrics.reached
    trace = open_trace(path)
    if (stored := trace.time_to_target) is None:
        return trace.status, False
    return trace.status, (stored.sustained or stored).seconds is not None


def preload(path: Path) -> None:
    """Read a trace ahead of its use, if it exists and there is a cache."""
    if _active.get() is not None:
        with suppress(DsgdError):
            read_digest(path)


def _read_version(path: Path) -> tuple[int, ...]:
    try:
        status = path.stat()
    except OSError:
        return ()
    return status.st_ino, status.st_size, status.st_mtime_ns
