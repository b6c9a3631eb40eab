"""Emulated gradient times: constant, random, or taken from a measured trace.

Every time is a pure function of (seed, rank, step), so all algorithms in a repeat get
the same times. Injected slowdowns are applied on top of them. With accumulation, the
time of a gradient is the sum over its micro-batches.

With ``allreduce-bucketed``, an emulated straggler delivers all of its buckets
proportionally late.
"""

import math
from functools import lru_cache
from pathlib import Path
from typing import Protocol

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import rng
from dsgd_bench.errors import TraceError
from dsgd_bench.io import input_files, user_text
from dsgd_bench.slowdowns.schedule import AccumulatedSlowdown, Slowdown
from dsgd_bench.spec.trial import ComputeSpec, Trial
from dsgd_bench.trace.reader import open_trace

Times = NDArray[np.float64]
"""Gradient times of one rank in seconds, shape (gradients,)."""


class GradientTimes(Protocol):
    """Minimum durations of the gradients of one rank."""

    def seconds(self, step: int) -> float:
        """Return the gradient time of `step` in seconds; 0 means no minimum."""


class ConstantTimes:
    """The same gradient time in every step."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds

    def seconds(self, step: int) -> float:  # noqa: ARG002 (required by `GradientTimes`)
        """Return the gradient time in seconds, which does not depend on `step`."""
        return self._seconds


class RandomTimes:
    """Random gradient times with a given mean and coefficient of variation v.

    The distribution is lognormal with sigma^2 = ln(1 + v^2) and mu = ln(mean) -
    sigma^2 / 2, or gamma with shape 1 / v^2 and scale mean * v^2. Both have the
    standard deviation v * mean. Steps are independent.
    """

    def __init__(self, spec: ComputeSpec, *, seed: int, rank: int) -> None:
        mean, variance = spec.seconds, spec.variation**2
        sample: rng.Sampler
        if spec.distribution == "lognormal":
            sigma = math.sqrt(math.log1p(variance))
            mu = math.log(mean) - sigma**2 / 2
            sample = lambda random, count: random.lognormal(mu, sigma, count)  # noqa: E731
        else:
            shape, scale = 1 / variance, mean * variance
            sample = lambda random, count: random.gamma(shape, scale, count)  # noqa: E731
        self._draws = rng.StepDraws(seed, "gradient-time", rank, sample)

    def seconds(self, step: int) -> float:
        """Return the gradient time of `step` in seconds."""
        return self._draws[step]

    def take(self, first: int, count: int) -> Times:
        """Return `count` consecutive times."""
        return self._draws.take(first, count)


class ResampledTimes:
    """Gradient times sampled with replacement from measured times."""

    def __init__(self, times: Times, *, seed: int, rank: int) -> None:
        self._times = times
        self._draws = rng.StepDraws(seed, "gradient-time", rank)

    def seconds(self, step: int) -> float:
        """Return the gradient time of `step` in seconds."""
        return self._times.item(int(self._draws[step] * len(self._times)))

    def take(self, first: int, count: int) -> Times:
        """Return `count` consecutive times."""
        positions = self._draws.take(first, count) * len(self._times)
        return self._times[positions.astype(np.intp)]


class AccumulatedTimes:
    """The sums of the random times of `count` micro-batches."""

    def __init__(self, times: RandomTimes | ResampledTimes, count: int) -> None:
        self._times, self._count = times, count

    def seconds(self, step: int) -> float:
        """Return the gradient time of `step` in seconds."""
        return float(self._times.take(self._count * step, self._count).sum())

    def shares(self, step: int) -> Times:
        """Return each micro-batch's fraction of the gradient time of `step`."""
        times = self._times.take(self._count * step, self._count)
        return times / (float(times.sum()) or 1.0)


class ReplayedTimes:
    """The gradient times of a recorded run in order, repeated cyclically if needed.

    Parameters
    ----------
    times : Times
        Seconds, shape (gradients,).
    """

    def __init__(self, times: Times) -> None:
        self._times = times

    def seconds(self, step: int) -> float:
        """Return the gradient time of `step` in seconds."""
        return self._times.item(step % len(self._times))


def for_rank(spec: ComputeSpec, *, seed: int, rank: int) -> GradientTimes:
    """Return the gradient times of one rank.

    Raises
    ------
    TraceError
        If times are resampled from a trace that is unreadable or has no gradient times.
    """
    times: RandomTimes | ResampledTimes
    if spec.mode == "resampled":
        measured = _measured_times(spec.trace)
        times = ResampledTimes(measured[rank % len(measured)], seed=seed, rank=rank)
    elif spec.distribution == "constant":
        return ConstantTimes(spec.seconds * spec.accumulation)
    else:
        times = RandomTimes(spec, seed=seed, rank=rank)
    return (
        AccumulatedTimes(times, spec.accumulation) if spec.accumulation > 1 else times
    )


def create_slowdown(trial: Trial, times: GradientTimes, rank: int) -> Slowdown:
    """Return the slowdown schedule of an MPI rank that has these gradient times."""
    if (count := trial.compute.accumulation) == 1:
        return Slowdown(trial.slowdown, seed=trial.seed, rank=rank)
    equal = np.broadcast_to(1 / count, count)
    shares = times.shares if isinstance(times, AccumulatedTimes) else lambda _: equal
    return AccumulatedSlowdown(trial.slowdown, shares, seed=trial.seed, rank=rank)


def mean_seconds(spec: ComputeSpec) -> float:
    """Return the mean gradient time in seconds; 0 if compute is not emulated.

    Raises
    ------
    TraceError
        See `for_rank`.
    """
    if spec.mode == "resampled":
        means = [times.mean() for times in _measured_times(spec.trace)]
        return float(np.mean(means)) * spec.accumulation
    return spec.seconds * spec.accumulation


def _measured_times(path: str) -> tuple[Times, ...]:
    """Return each worker's times per micro-batch in a trace, without slowdowns."""
    path = input_files.apply_redirects(path)
    return _cached_times(path, input_files.change_key(Path(path)))


@lru_cache(maxsize=2)  # thousands of simulated ranks sample from the same trace
def _cached_times(path: str, _version: tuple[int, ...]) -> tuple[Times, ...]:
    if user_text.exists(Path(path)) and not Path(path).is_file():
        raise TraceError(
            f"{path} is a folder, a FIFO or a device, so gradient times cannot be "
            "sampled from it: give a trace written by dsgd-bench run"
        )
    trace = open_trace(path)
    compute, serves = trace["loading"] + trace["compute"], trace["serves"]
    workers = [row[np.isfinite(row) & (row > 0)] for row in compute[serves == 0]]
    if not workers or min(map(len, workers)) == 0:
        raise TraceError(
            f"{path} has no gradient times for one of its workers: give the trace "
            "of a run in which every worker took steps"
        )
    return tuple(times / trace.trial.compute.accumulation for times in workers)
