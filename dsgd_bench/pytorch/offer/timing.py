"""The timing of a script's live job and of its links, on all its ranks.

Each round takes some steps with all-reduce, and as many without. A host that is busy
for a while then slows both kinds, or shows in rounds that disagree.
"""

import socket
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any, NamedTuple, TypeAlias

import numpy as np
import torch
from numpy.typing import NDArray
from torch import distributed
from torch.nn.parallel import DistributedDataParallel

from dsgd_bench.problems.pytorch.workload import Workload
from dsgd_bench.pytorch import internals
from dsgd_bench.pytorch.offer.live_job import LiveJob, as_loader, iterate
from dsgd_bench.pytorch.offer.watchdog import Watchdog

PLANNED_SECONDS, PHASE_SECONDS = 18.0, 1.75
"""The time by which the last round should end, and the length of half a round."""

MAX_ROUNDS, FIRST_STEPS, MAX_STEPS = 5, 3, 12
"""The most rounds, and the most timed steps in half of the first and of a later one."""

LINK_SECONDS, MIN_LINK_BYTES, MAX_LINK_BYTES = 0.5, 2**20, 2**28
"""The vector that times a link grows to the model's size, within these limits."""

LOADING, GRADIENT, UPDATE = range(3)

Seconds = NDArray[np.float64]
Mark: TypeAlias = float | torch.cuda.Event


class Link(NamedTuple):
    """The bit/s and the latency with which a ring takes as long as the all-reduce."""

    bandwidth: float
    latency: float


class Round(NamedTuple):
    """The seconds with and without all-reduce, by rank, step and part of the step."""

    together: Seconds
    alone: Seconds


@dataclass
class Timing:
    """The measurement of a job so far; `hosts` has the name of each rank's host."""

    hosts: list[str] = field(default_factory=list)
    device: str = "cpu"
    model_bytes: int = 0
    has_optimizer: bool = False
    between: Link | None = None
    inside: Link | None = None
    rounds: list[Round] = field(default_factory=list)


class _Loop:
    """The training loop of a script, with marks between the parts of each step."""

    def __init__(self, job: LiveJob, workload: Workload, spare: Iterable[Any]) -> None:
        self._job, self._clip = job, workload.clip
        source = as_loader(workload)
        self._batches = _repeat(source, spare)
        self.workers: int = getattr(source, "num_workers", 0)
        self._prefetched = self.workers * (getattr(source, "prefetch_factor", 0) or 0)
        self._drawn: list[Any] = []
        layers = job.model.modules()
        self._wrappers = [x for x in layers if isinstance(x, DistributedDataParallel)]

    def connect(self) -> None:
        """Add the DDP that a framework would add later, or repair the script's own."""
        job = self._job
        if not self._wrappers:
            job.add_gradient(job.prepare(next(self._batches)))
            has_unused = any(_gather(any(p.grad is None for p in job.trained)))
            job.model.zero_grad()
            job.task.module = DistributedDataParallel(
                job.model, find_unused_parameters=has_unused
            )
            self._wrappers.append(job.task.module)
        elif any(p.element_size() == 2 for p in job.trained):
            for wrapper in self._wrappers:  # the proof's conversion removed its hooks
                wrapper.__setstate__(wrapper.__getstate__())

    def drain(self, patience: float) -> None:
        """Drop the prefetched batches, which would hide a slow loader."""
        for _ in range(self._prefetched + 1):
            start = time.perf_counter()
            self._drawn = [next(self._batches)]
            if time.perf_counter() - start > patience:
                break

    def run(self, steps: int, passes: int, lead: int, *, reduces: bool) -> Seconds:
        """Return the seconds of each step's parts, after `lead` steps of one pass."""
        for _ in range(lead):
            self._step(1, reduces=reduces)
        rows = []
        for marks in [self._step(passes, reduces=reduces) for _ in range(steps)]:
            spans = _measure_spans(marks)
            rows.append([sum(spans[:-1:2]), sum(spans[1::2]), spans[-1]])
        return np.array(rows)

    def _step(self, passes: int, *, reduces: bool) -> list[Mark]:
        job = self._job
        marks = [_mark(job.device)]
        for number in range(1, passes + 1):
            drawn = self._drawn.pop() if self._drawn else next(self._batches)
            batch = job.prepare(internals.tree_map(self._start_copy, drawn))
            marks.append(_mark(job.device))
            with ExitStack() as stack:
                for wrapper in () if reduces and number == passes else self._wrappers:
                    stack.enter_context(wrapper.no_sync())
                job.add_gradient(batch, passes)
            marks.append(_mark(job.device))
        job.update(self._clip)
        return [*marks, _mark(job.device)]

    def _start_copy(self, leaf: Any) -> Any:
        """Move a pinned tensor as scripts do, without waiting for the GPU."""
        is_pinned = isinstance(leaf, torch.Tensor) and leaf.is_pinned()
        return leaf.to(self._job.device, non_blocking=True) if is_pinned else leaf


def measure(
    job: LiveJob,
    workload: Workload,
    spare: Iterable[Any],
    watchdog: Watchdog,
    timing: Timing,
) -> None:
    """Fill in `timing`, round by round; this is collective, and changes the weights.

    The `spare` batches replace a stream that its recording has used up.
    """
    timing.hosts, timing.device = _gather(socket.gethostname()), job.device.type
    timing.model_bytes = sum(max(4, p.element_size()) * p.numel() for p in job.trained)
    timing.has_optimizer = bool(job.optimizers)
    loop = _Loop(job, workload, spare)
    if len(timing.hosts) > 1:
        loop.connect()
    # The first step compiles, and DDP rebuilds its buckets in the second.
    loop.run(1, 1, lead=1, reduces=True)
    one_pass = max(_gather(loop.run(1, 1, lead=1, reduces=False).sum()))
    _time_links(timing, job.device)

    wanted, workers = workload.accumulation, max(_gather(loop.workers))
    passes = int(min(wanted, max(2, PHASE_SECONDS / one_pass)))
    steps = int(np.clip(PHASE_SECONDS / (passes * one_pass), 1, FIRST_STEPS))
    while len(timing.rounds) < MAX_ROUNDS:
        # Workers deliver their batches in bursts, so only whole cycles are timed.
        cycle = workers if 0 < workers <= 2 * steps else 1
        steps += -steps % cycle
        start, compilations, phases = time.monotonic(), watchdog.compilations, []
        for reduces in True, False:
            loop.drain(patience=one_pass / 2)
            phases.append(loop.run(steps, passes, cycle, reduces=reduces))
        has_compiled = watchdog.compilations > compilations
        own = time.monotonic() - start, watchdog.seconds, has_compiled
        reports = _gather((*phases, own))
        together, alone, facts = (np.array(x) for x in zip(*reports, strict=True))
        seconds, elapsed, has_compiled = facts.max(axis=0)
        if has_compiled:
            continue
        timing.rounds.append(_extrapolate(together, alone, wanted / passes - 1))
        if elapsed + seconds > PLANNED_SECONDS:
            break
        suited = int(2 * PHASE_SECONDS / seconds * (steps + cycle))
        steps = max(steps, min(suited, MAX_STEPS))


def _extrapolate(together: Seconds, alone: Seconds, omitted: float) -> Round:
    """Add the passes that a step has omitted, given per pass that it has taken."""
    added = omitted * alone
    added[..., UPDATE] = 0
    slowest = added.sum(axis=(1, 2)).argmax()  # all ranks would wait for it
    return Round(together + added[slowest], alone + added)


def _repeat(source: Any, spare: Iterable[Any]) -> Iterator[Any]:
    while True:
        is_used_up = True
        for batch in iterate(source):
            is_used_up = False
            yield batch
        if is_used_up and source is spare:
            raise ValueError("the loader has no batches")
        if is_used_up:
            source = spare


def _mark(device: torch.device) -> Mark:
    """Return the time; on a GPU an event, so that the host runs ahead as usual."""
    if device.type != "cuda":
        return time.perf_counter()
    event = torch.cuda.Event(enable_timing=True)
    event.record()
    return event


def _measure_spans(marks: Sequence[Any]) -> list[float]:
    if isinstance(marks[0], float):
        return [end - start for start, end in pairwise(marks)]
    marks[-1].synchronize()
    return [start.elapsed_time(end) / 1e3 for start, end in pairwise(marks)]


def _gather(value: Any, group: Any = None) -> list[Any]:
    if not distributed.is_initialized():
        return [value]
    values = [None] * distributed.get_world_size(group)
    distributed.all_gather_object(values, value, group)
    return values


def _time_links(timing: Timing, device: torch.device) -> None:
    nodes: dict[str, list[int]] = {}
    for rank, host in enumerate(timing.hosts):
        nodes.setdefault(host, []).append(rank)
    nbytes = int(np.clip(timing.model_bytes, MIN_LINK_BYTES, MAX_LINK_BYTES))
    if len(nodes) > 1:
        timing.between = _time_link(None, nbytes, device)
    if min(map(len, nodes.values())) > 1:
        group = None
        if len(nodes) > 1:
            group, _ = distributed.new_subgroups_by_enumeration(list(nodes.values()))
        timing.inside = _time_link(group, nbytes, device)


def _time_link(group: Any, nbytes: int, device: torch.device) -> Link:
    def time_all_reduce(size: int, count: int) -> float:
        vector, marks = torch.zeros(size // 4, device=device), []
        for _ in range(1 + count):
            distributed.all_reduce(vector, group=group)
            marks.append(_mark(device))
        return float(np.median(_gather(np.median(_measure_spans(marks)), group)))

    empty, size = time_all_reduce(4, 20), MIN_LINK_BYTES // 4
    while size < nbytes:
        fitting = int(size * LINK_SECONDS / time_all_reduce(size, 1))
        if fitting < 2 * size:
            break
        size = min(4 * size, fitting, nbytes)
    seconds = time_all_reduce(size, 5)
    ranks = distributed.get_world_size(group)
    rounds, sending = 2 * (ranks - 1), max(seconds - empty, seconds / 2)
    return Link(rounds / ranks * 8 * size / sending, empty / rounds)
