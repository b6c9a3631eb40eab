"""Load and saturation point of parameter servers.

While a server has idle time, each additional worker increases the throughput by its own
gradient rate. The *knee* is the number of workers at which the server is never idle.
Beyond it, the throughput is constant and the workers queue (bounds for closed queueing
networks: J.-Y. Le Boudec, *Performance Evaluation of Computer and Communication
Systems*, 2010, chapter 8).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

import numpy as np

from dsgd_bench.analysis.stats.medians import median
from dsgd_bench.config import naming

if TYPE_CHECKING:
    from dsgd_bench.trace import Trace

SPARE = 0.1
"""Idle fraction below which the servers count as saturated."""


@dataclass(frozen=True)
class Load:
    """Server load of one trial, or its median over the repeats of a configuration.

    Attributes
    ----------
    algorithm : str
        Label of the algorithm, without the number of servers.
    workers, servers : int
        Number of workers and of parameter servers.
    rate : float
        Total throughput of the workers, in gradients per second.
    unhindered : float
        Throughput if only computation (including injected slowdowns) took time.
    waiting, transfer, update, other : float
        Fractions of the servers' time spent waiting for messages, transferring data,
        updating the model, and on everything else.
    bytes_in, bytes_out : float
        Bytes per second per server, averaged over the servers.
    """

    algorithm: str
    workers: int
    servers: int
    rate: float
    unhindered: float
    waiting: float
    transfer: float
    update: float
    other: float
    bytes_in: float
    bytes_out: float

    @property
    def saturated(self) -> bool:
        """Whether the servers are idle for less than `SPARE` of their time."""
        return self.waiting < SPARE


NUMBERS = (
    "rate",
    "unhindered",
    "waiting",
    "transfer",
    "update",
    "other",
    "bytes_in",
    "bytes_out",
)
"""Attributes of `Load` that are measured."""


def load(trace: "Trace") -> Load | None:
    """Return the server load of a trial; None if it has no servers or took no steps."""
    serves = trace["serves"] > 0
    works = ~serves & (trace["steps_done"] > 0)
    if not serves.any() or not works.any() or not trace["steps_done"][serves].all():
        return None
    steps, elapsed = trace["steps_done"], trace["elapsed"]
    busy = np.nansum(trace["compute"] + trace["injected"], axis=1)
    lasted = np.nansum(trace["duration"][serves])

    def share(span: str) -> float:
        return float(np.nansum(trace[span][serves]) / lasted)

    def flow(name: str) -> float:
        return float(np.mean(np.nansum(trace[name][serves], axis=1) / elapsed[serves]))

    spans = {span: share(span) for span in ("waiting", "transfer", "update")}
    own_paces = steps[works] / np.maximum(busy[works], np.finfo(float).tiny)
    return Load(
        algorithm=_without_servers(trace),
        workers=int((~serves).sum()),
        servers=int(serves.sum()),
        rate=float(np.sum(steps[works] / elapsed[works])),
        unhindered=float(own_paces.sum()),
        other=1.0 - sum(spans.values()),
        bytes_in=flow("bytes_in"),
        bytes_out=flow("bytes_out"),
        **spans,
    )


def points(loads: Sequence[Load]) -> list[Load]:
    """Return the medians over repeats, by algorithm, servers and workers, ascending."""
    found: dict[tuple[str, int, int], list[Load]] = {}
    for each in loads:
        key = (each.algorithm, each.servers, each.workers)
        found.setdefault(key, []).append(each)
    return [
        Load(
            algorithm=algorithm,
            workers=workers,
            servers=servers,
            **{
                name: median([float(getattr(each, name)) for each in same])
                for name in NUMBERS
            },
        )
        for (algorithm, servers, workers), same in sorted(found.items())
    ]


def knee(line: Sequence[Load]) -> float | None:
    """Return the number of workers at which the servers saturate.

    This is the number of workers that would deliver the highest observed throughput if
    only computation took time. Return None if no configuration is saturated, in which
    case the knee is beyond the measured range.

    Parameters
    ----------
    line : sequence of Load
        Configurations that differ in the number of workers.
    """
    if not any(point.saturated for point in line):
        return None
    best = max(line, key=lambda point: point.rate)
    return best.rate * best.workers / best.unhindered


def _without_servers(trace: "Trace") -> str:
    trial = trace.trial
    words = (f"servers {trial.algorithm.settings.get('servers')}", "")
    return ", ".join(
        word for word in naming.algorithm_label(trial).split(", ") if word not in words
    )
