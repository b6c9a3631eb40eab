"""Timing of the final all-reduce that computes the average model."""

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.arrays import Array, finish
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.spec.trial import Trial

MAX_REPETITIONS = 5
"""Maximum number of timed all-reduces on MPI."""

TIME_LIMIT_SECONDS = 1.0
"""No further all-reduce is timed once they have taken this long together."""


def is_needed(trial: Trial) -> bool:
    """Return whether a trial has a target and no rank holds the average model.

    Under ``--timing-only``, it gives the bus bandwidth of unthrottled links instead.
    """
    algorithm = ALGORITHMS[trial.algorithm.kind]
    if trial.is_timing_only:
        is_plain = algorithm.reference or trial.cell.is_plain_ddp
        return is_plain and trial.ranks > 1 and not trial.slowdown.links.label
    identical = "identical" in algorithm.traits or trial.ranks == 1
    servers = algorithm.servers(trial.algorithm.settings, trial.ranks)
    return trial.measure.has_target and not identical and not servers


def measure(fabric: Fabric, like: Array) -> float:
    """Time an all-reduce of a model; collective, with the same result on all ranks.

    The vector is allocated in the same way as AllReduce-SGD's gradient. The result, in
    seconds, is the median over ranks and repetitions, which excludes the first call's
    page faults and the skew of the ranks as they leave the barrier.
    """
    x = fabric.zeros_like(like)
    durations: list[float] = []
    repetitions = MAX_REPETITIONS if fabric.kind == "mpi" else 1
    while len(durations) < repetitions and sum(durations) < TIME_LIMIT_SECONDS:
        fabric.barrier()
        started = fabric.now()
        fabric.average(x)
        finish(x)
        durations.append(fabric.agree(fabric.now() - started, _median))
    return _median(durations)


def _median(values: list[float]) -> float:
    """Return the median, without the imports of `statistics` or `numpy.median`."""
    ordered = sorted(values)
    return (ordered[len(ordered) // 2] + ordered[(len(ordered) - 1) // 2]) / 2
