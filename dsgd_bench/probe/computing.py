"""Compute microbenchmarks: gradient time, codec throughput and timer overhead."""

from collections.abc import Callable
from functools import partial
from itertools import cycle
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from dsgd_bench import problems
from dsgd_bench.arrays import rng
from dsgd_bench.exchanges.codecs import CODECS, allocate_encoded
from dsgd_bench.probe.samples import ProbeOptions, Sample, sampled
from dsgd_bench.spec.machine_profile import GradientTime
from dsgd_bench.spec.network import CodecSpec
from dsgd_bench.spec.trial import ProblemSpec

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

WITHOUT = ("message", "torch")
"""Problems that are not timed: one computes nothing, and the other is user-defined."""

TIMED = tuple(kind for kind in problems.PROBLEMS if kind not in WITHOUT)

BATCH = 32
"""Batch size of the timed gradients."""

BATCHES = 8
"""Number of distinct batches that the benchmark cycles through."""

CODED = 2**20
"""Maximum vector length for timing codecs; they are limited by compute, not memory."""

SHARE = 0.01
"""Fraction of the elements that sparsifying codecs keep."""

LOOKS = 1000
"""Clock reads per timing loop; the fastest of `STRETCHES` loops is reported."""

STRETCHES = 20


def gradient(fabric: "MpiFabric", kind: str, options: ProbeOptions) -> GradientTime:
    """Time the gradients of a problem with default settings, on all ranks at once."""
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
    """Measure each codec's encode and decode throughput, on all ranks at once."""
    stream = rng.generator(0, "bench", fabric.rank)
    values = stream.standard_normal(min(max(options.lengths), CODED), np.float32)
    read = np.empty_like(values)

    def rate(work: Callable[[], None]) -> float:
        return 8 * values.nbytes / float(np.median(_timed(fabric, work, options)))

    found: dict[str, CodecSpec] = {}
    for name, make in CODECS.items():
        codec = make(values, SHARE)
        coded = allocate_encoded(codec, values)
        found[name] = CodecSpec(
            encode=rate(partial(codec.encode, values, coded, 0)),
            decode=rate(partial(codec.decode, coded, read, 0)),
        )
    return found


def _timed(
    fabric: "MpiFabric", work: Callable[[], object], options: ProbeOptions
) -> NDArray[np.float64]:
    """Time `work` on all ranks at once; return seconds, shape (ranks, samples)."""

    def once() -> Sample:
        begun = fabric.now()
        work()
        whole = fabric.now() - begun
        return whole, whole

    fabric.barrier()
    own = sampled(once, options, lambda count: min(fabric.gather(count)))[:, 1]
    return np.array(fabric.gather(own))


def timer(now: Callable[[], float]) -> float:
    """Return the overhead of one clock read, in seconds."""
    stretches = []
    for _ in range(STRETCHES):
        begun = now()
        for _ in range(LOOKS):
            now()
        stretches.append((now() - begun) / LOOKS)
    return min(stretches)
