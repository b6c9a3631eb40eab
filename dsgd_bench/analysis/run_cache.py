"""A cache of traces and their analyses, for the duration of one command.

The progress display, a benchmark's pilot and confirmations, a sweep's seeds and the
report all need the same traces. Reading them each time can take longer than simulating.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from dsgd_bench.errors import TraceError

if TYPE_CHECKING:
    from dsgd_bench.analysis.metrics.run_record import RunMetrics
    from dsgd_bench.trace.reader import Trace

MAX_BYTES = 64 * 2**20
"""Total size of the traces' variables at which the cache is full."""

T = TypeVar("T")


class _Entry(NamedTuple):
    """A trace, the version of its file, and the results of `analyze` by function."""

    trace: "Trace"
    version: tuple[int, ...]
    analyses: dict[Callable[["Trace"], Any], Any]


@dataclass
class _Cache:
    entries: dict[Path, _Entry] = field(default_factory=dict)
    nbytes: int = 0


_active: ContextVar[_Cache | None] = ContextVar("run_cache", default=None)


@contextmanager
def enabled() -> Iterator[None]:
    """Keep the results of `read_trace` and `analyze` until the block ends."""
    token = _active.set(_Cache())
    try:
        yield
    finally:
        _active.reset(token)


def read_trace(path: Path) -> "Trace":
    """Return a trace, from the cache unless its file has changed.

    Raises
    ------
    TraceError
        If the file is missing or damaged.
    """
    # Ranks import this module, but rarely read a trace.
    from dsgd_bench.trace.reader import open_trace
    from dsgd_bench.trace.variables import VARIABLES

    cache = _active.get()
    if cache is None:
        return open_trace(path)
    version, entry = _read_version(path), cache.entries.get(path)
    if entry and entry.version == version:
        return entry.trace
    trace = open_trace(path)
    if cache.nbytes < MAX_BYTES:
        cache.nbytes += sum(trace[name].nbytes for name in VARIABLES)
        if cache.nbytes < MAX_BYTES:
            cache.entries[path] = _Entry(trace, version, {})
    return trace


def analyze(function: Callable[["Trace"], T], trace: "Trace") -> T:
    """Return ``function(trace)``, which is computed only once for a cached trace."""
    cache = _active.get()
    entry = cache.entries.get(trace.path) if cache else None
    if entry is None or entry.trace is not trace:
        return function(trace)
    if function not in entry.analyses:
        entry.analyses[function] = function(trace)
    result: T = entry.analyses[function]
    return result


def read_run(path: Path) -> "RunMetrics":
    """Return the summary of a trace file, or raise the errors of `read_trace`."""
    from dsgd_bench.analysis.aggregation import summarize

    return analyze(summarize, read_trace(path))


def preload(path: Path) -> None:
    """Read a trace ahead of its use, if it exists and the cache has room."""
    if (cache := _active.get()) and cache.nbytes < MAX_BYTES:
        with suppress(TraceError):
            read_run(path)


def _read_version(path: Path) -> tuple[int, ...]:
    try:
        status = path.stat()
    except OSError:
        return ()
    return status.st_ino, status.st_size, status.st_mtime_ns
