"""A cache of traces and their summaries, for the duration of one simulation.

A benchmark reads a trace for its pilot, for each round of confirmations, and for its
report. Together that can take longer than simulating the trial.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from dsgd_bench.errors import TraceError

if TYPE_CHECKING:
    from dsgd_bench.analysis.metrics.run_record import RunMetrics
    from dsgd_bench.trace.reader import Trace

MAX_BYTES = 64 * 2**20
"""Total size of the traces' variables at which the cache is full."""


class CachedRun(NamedTuple):
    """A trace with its summary, and the version of the file that was read."""

    trace: "Trace"
    metrics: "RunMetrics"
    version: tuple[int, ...]


@dataclass
class _Cache:
    runs: dict[Path, CachedRun] = field(default_factory=dict)
    nbytes: int = 0


_active: ContextVar[_Cache | None] = ContextVar("run_cache", default=None)


@contextmanager
def enabled() -> Iterator[None]:
    """Keep the results of `read_run` until the block ends."""
    token = _active.set(_Cache())
    try:
        yield
    finally:
        _active.reset(token)


def find(path: Path) -> CachedRun | None:
    """Return the cached contents of a trace file, unless it has changed since."""
    cache = _active.get()
    run = cache.runs.get(path) if cache else None
    return run if run and run.version == _read_version(path) else None


def read_run(path: Path) -> "RunMetrics":
    """Return the summary of a trace file.

    Raises
    ------
    TraceError
        If the file is missing or damaged.
    """
    # Ranks import this module, but rarely need the analysis.
    from dsgd_bench.analysis.aggregation import summarize
    from dsgd_bench.trace.reader import open_trace
    from dsgd_bench.trace.variables import VARIABLES

    if cached := find(path):
        return cached.metrics
    version = _read_version(path)
    trace = open_trace(path)
    metrics = summarize(trace)
    if (cache := _active.get()) and cache.nbytes < MAX_BYTES:
        cache.nbytes += sum(trace[name].nbytes for name in VARIABLES)
        if cache.nbytes < MAX_BYTES:
            cache.runs[path] = CachedRun(trace, metrics, version)
    return metrics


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
