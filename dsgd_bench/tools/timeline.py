"""Timeline export of a run in the Chrome trace event format, for Perfetto and Chrome.

The file can be opened at https://ui.perfetto.dev. It contains one track of slices per
rank, flow events (arrows) between ranks, and counters. Times are in microseconds.
Each time category is drawn as one block per step.
"""

import json
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.analysis.metrics.run_record import SPANS
from dsgd_bench.config import naming

if TYPE_CHECKING:
    from dsgd_bench.trace.reader import Trace

MICROSECONDS, NANOSECONDS = 1e6, 1e9
STEP_DETAILS = ("loss", "staleness", "bytes_out", "age", "weight")
"""Trace variables shown when a step is selected in the viewer."""

TimelineEvent = dict[str, Any]


def timeline_json(trace: "Trace", steps: int) -> str:
    """Return the first `steps` steps of every rank as JSON."""
    events = [
        *_metadata_events(trace),
        *_slices(trace, steps),
        *_flow_events(trace, steps),
    ]
    end = np.nanmax((trace["start"] + trace["duration"])[:, :steps], initial=0.0)
    events += _counter_events(trace, float(end))
    metadata = {"trial": naming.describe_trial(trace.trial), "status": trace.status}
    content = {"traceEvents": events, "displayTimeUnit": "ms", "otherData": metadata}
    return json.dumps(content, allow_nan=False, separators=(",", ":"))


def _metadata_events(trace: "Trace") -> Iterator[TimelineEvent]:
    """Yield the metadata events that name nodes (processes) and ranks (threads)."""
    worker = "worker" if trace.trial.ranks_per_worker > 1 else "rank"
    for rank, node in enumerate(_nodes(trace)):
        role = "server" if trace["serves"][rank] == 1 else worker
        for kind, name in (
            ("process_name", f"node {node}"),
            ("thread_name", f"{role} {rank}"),
        ):
            yield {
                "ph": "M",
                "name": kind,
                "pid": node,
                "tid": rank,
                "args": {"name": name},
            }


def _nodes(trace: "Trace") -> list[int]:
    return [int(node) for node in np.nan_to_num(trace["node"])]


def _slices(trace: "Trace", steps: int) -> Iterator[TimelineEvent]:
    """Yield a slice for each step, with a nested slice for each time category.

    The trace records only each category's total per step, not how they alternated, so
    the nested slices appear in a fixed order.
    """
    starts, durations = trace["start"], trace["duration"]
    parts = [trace[name] for name in SPANS]
    details = [trace[name] for name in STEP_DETAILS]
    for rank, node in enumerate(_nodes(trace)):
        track = {"ph": "X", "pid": node, "tid": rank}
        for step, begin, end in _intervals(starts[rank], durations[rank], steps):
            values = zip(
                STEP_DETAILS,
                (float(array[rank, step]) for array in details),
                strict=True,
            )
            args = {name: value for name, value in values if np.isfinite(value)}
            yield track | _slice(f"step {step}", begin, end) | {"args": args}
            seconds, part_begin = starts[rank, step], begin
            for name, part in zip(SPANS, parts, strict=True):
                if not 0.0 < part[rank, step] < np.inf:
                    continue
                seconds += part[rank, step]
                part_end = min(round(seconds * NANOSECONDS), end)
                if part_end > part_begin:
                    yield track | _slice(name, part_begin, part_end)
                    part_begin = part_end


def _intervals(
    starts: NDArray[np.float64], durations: NDArray[np.float64], steps: int
) -> Iterator[tuple[int, int, int]]:
    """Yield number, start and end of a rank's first steps, in whole nanoseconds.

    Perfetto drops slices that overlap without nesting, even by a nanosecond, so no step
    starts before the previous one has ended.
    """
    end = None
    for step in np.flatnonzero(np.isfinite(starts + durations)[:steps]).tolist():
        begin = round(starts[step] * NANOSECONDS)
        begin = begin if end is None else max(begin, end)
        end = max(begin, round((starts[step] + durations[step]) * NANOSECONDS))
        yield step, begin, end


def _slice(name: str, begin: int, end: int) -> TimelineEvent:
    """Return a slice in microseconds, given its ends in nanoseconds."""
    return {"name": name, "ts": begin / 1000, "dur": (end - begin) / 1000}


def _flow_events(trace: "Trace", steps: int) -> Iterator[TimelineEvent]:
    """Yield a flow event from each awaited rank to the end of the wait for it."""
    waits, nodes = trace["waited_for"][:, :steps], _nodes(trace)
    before = sum(trace[name] for name in SPANS[: SPANS.index("waiting") + 1])
    ends = trace["start"] + before
    for number, (rank, step) in enumerate(np.argwhere(waits >= 0).tolist()):
        other = int(waits[rank, step])
        if other == rank or other >= len(nodes) or not np.isfinite(ends[rank, step]):
            continue
        flow = {"name": "waited for", "cat": "waiting", "id": number}
        flow["ts"] = round(float(ends[rank, step]) * MICROSECONDS, 3)
        yield flow | {"ph": "s", "pid": nodes[other], "tid": other}
        yield flow | {"ph": "f", "bp": "e", "pid": nodes[rank], "tid": rank}


def _counter_events(trace: "Trace", end: float) -> Iterator[TimelineEvent]:
    """Yield counter events for loss and consensus distance at each evaluation point."""
    for name in ("loss_of_mean", "consensus_distance"):
        for time, value in zip(trace["moment_time"], trace[name], strict=True):
            if time <= end and np.isfinite(value):
                yield {
                    "ph": "C",
                    "name": name,
                    "pid": 0,
                    "ts": round(float(time) * MICROSECONDS, 3),
                    "args": {"value": float(value)},
                }
