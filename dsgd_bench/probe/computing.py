"""What computing takes here: gradients, codecs, and looking at the clock."""

from collections.abc import Callable
from functools import partial
from itertools import cycle
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from dsgd_bench import problems
from dsgd_bench.arrays import rng
from dsgd_bench.exchanges.codecs import CODECS, buffer
from dsgd_bench.probe.samples import ProbeOptions, Sample, sampled
from dsgd_bench.spec.machine_profile import GradientTime
from dsgd_bench.spec.network import CodecSpec
from dsgd_bench.spec.trial import ProblemSpec

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

WITHOUT = ("message", "torch")
"""One computes nothing, the other is whatever its user writes."""

TIMED = tuple(kind for kind in problems.PROBLEMS if kind not in WITHOUT)

BATCH = 32
"""Samples of a gradient."""

BATCHES = 8
"""Different batches that take turns."""

CODED = 2**20
"""Elements of a vector that is coded, at most: arithmetic bounds codecs, not memory."""

SHARE = 0.01
"""Of the elements, where a codec sends only some."""

LOOKS = 1000
"""Looks at the clock at a stretch; the quickest of `STRETCHES` counts."""

STRETCHES = 20


def gradient(fabric: "MpiFabric", kind: str, options: ProbeOptions) -> GradientTime:
    """Time gradients of a problem as it is by default; all ranks compute at once."""
    problem = problems.make(ProblemSpec(kind, batch=BATCH), 0)
    x = problem.initial()
    out = np.empty_like(x)
    stream = rng.generator(0, "bench", fabric.rank)
    batches = cycle(
        [stream.integers(problem.samples, size=BATCH) for _ in range(BATCHES)]
    )
    seconds = _timed(fabric, lambda: problem.gradient(x, next(batches), out), options)
    p10, median, p90 = np.quantile(seconds, (0.1, 0.5, 0.9)).tolist()
    return GradientTime(BATCH, problem.dimension, median, p10, p90)


def codecs(fabric: "MpiFabric", options: ProbeOptions) -> dict[str, CodecSpec]:
    """Time how fast every codec writes and reads; all ranks compute at once."""
    stream = rng.generator(0, "bench", fabric.rank)
    values = stream.standard_normal(min(max(options.lengths), CODED), np.float32)
    read = np.empty_like(values)

    def rate(work: Callable[[], None]) -> float:
        return 8 * values.nbytes / float(np.median(_timed(fabric, work, options)))

    found: dict[str, CodecSpec] = {}
    for name, make in CODECS.items():
        codec = make(values, SHARE)
        coded = buffer(codec, values)
        found[name] = CodecSpec(
            encode=rate(partial(codec.encode, values, coded, 0)),
            decode=rate(partial(codec.decode, coded, read, 0)),
        )
    return found


def _timed(
    fabric: "MpiFabric", work: Callable[[], object], options: ProbeOptions
) -> NDArray[np.float64]:
    """Let all ranks work at once; return the seconds, of shape (ranks, samples)."""

    def once() -> Sample:
        begun = fabric.now()
        work()
        whole = fabric.now() - begun
        return whole, whole

    fabric.barrier()
    own = sampled(once, options, lambda count: min(fabric.gather(count)))[:, 1]
    return np.array(fabric.gather(own))


def timer(now: Callable[[], float]) -> float:
    """Return the seconds that one look at the clock takes."""
    stretches = []
    for _ in range(STRETCHES):
        begun = now()
        for _ in range(LOOKS):
            now()
        stretches.append((now() - begun) / LOOKS)
    return min(stretches)
