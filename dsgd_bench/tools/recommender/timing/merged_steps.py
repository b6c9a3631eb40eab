"""Merged steps: a short run with the timing of a long one.

Workers do not interact between two exchanges, so one simulated step can stand for all
gradients in between. The cost of a timing run then does not depend on the period.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
from msgspec import structs
from numpy.typing import NDArray

from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.algorithms.facts import Setup, evaluate_amount
from dsgd_bench.slowdowns.facts import slowed_workers
from dsgd_bench.slowdowns.kinds import kind_of
from dsgd_bench.slowdowns.recorded import RecordedSlowdown
from dsgd_bench.spec.trial import (
    Trial,
)
from dsgd_bench.trial.groups.slowest_member import SlowestMember

SAMPLED_STEPS = 128
"""Number of gradient times that are drawn for each worker."""

STEPS_PER_TRANSFER = 4
"""Simulated steps per exchange, for an algorithm that never waits for one."""

TRANSFER_MARGIN = 1.02
"""Factor by which these steps outlast the exchange, so that it needs no further one."""

SAMPLE_STRIDE = 49
"""Stride through the samples of a recording, so that any few of them span all of it."""

Floats = NDArray[np.float64]


@dataclass(frozen=True)
class StepPlan:
    """The simulated steps of a timing run.

    Attributes
    ----------
    settings : mapping
        The algorithm's settings, counted in simulated steps.
    gradients : tuple of float
        Gradients that each simulated step stands for; the pattern repeats.
    cycle : int
        Simulated steps from one exchange to the next.
    depth : int
        Number of exchanges that may be in flight together.
    """

    settings: Mapping[str, Any]
    gradients: tuple[float, ...] = (1.0,)
    cycle: int = 1
    depth: int = 1

    @property
    def mean_gradients(self) -> float:
        """Gradients per simulated step."""
        return sum(self.gradients) / len(self.gradients)


def period_of(algorithm: Algorithm, setup: Setup) -> int:
    """Return the gradients from one exchange to the next, as configured."""
    return max(setup.every, round(evaluate_amount(algorithm.summed, setup)))


def never_waits(algorithm: Algorithm) -> bool:
    """Return whether an algorithm exchanges less often when its links are busy."""
    return algorithm.free_running or algorithm.loses_messages


def plan_steps(algorithm: Algorithm, setup: Setup, transfer_steps: float) -> StepPlan:
    """Return the merged steps; sending one model lasts `transfer_steps` gradients."""
    settings = dict(setup.settings)
    if evaluate_amount(algorithm.warm_up, setup) and "warmup" in settings:
        settings["warmup"] = 1
    if algorithm.free_running and settings.get("accumulate"):
        # On fast links, a simulated step is part of a gradient.
        return StepPlan(settings, (transfer_steps / 2,), cycle=2)
    if never_waits(algorithm) and "every" in settings:
        period = period_of(algorithm, setup)
        busy = transfer_steps * algorithm.models(setup)[1] * period
        periods = math.ceil(TRANSFER_MARGIN * busy / period / STEPS_PER_TRANSFER)
        gradients = period * max(1, periods)
        cycle = max(1, math.ceil(busy / gradients))
        return StepPlan(settings | {"every": 1}, (gradients,), cycle)
    delay = round(evaluate_amount(algorithm.delay, setup))
    if setup.every == 1:
        return StepPlan(settings, cycle=max(1, delay))
    each_step = structs.replace(setup, settings=settings | {"every": 1})
    models = algorithm.models(setup)[0] * setup.every
    if not math.isclose(models, algorithm.models(each_step)[0]):
        return StepPlan(settings, cycle=setup.every)  # it also exchanges in between
    if delay or evaluate_amount(algorithm.fragments, setup) > 1:
        return _plan_fragments(settings)
    return StepPlan(settings | {"every": 1}, (setup.every,))


def _plan_fragments(settings: dict[str, Any]) -> StepPlan:
    """Return two steps per fragment: until an all-reduce is due, and until the next."""
    every, fragments = settings["every"], settings["fragments"]
    if every <= 2 * fragments:
        depth = 1 + min(settings["tau"], every - 1) // every
        return StepPlan(settings, cycle=every, depth=depth)
    interval = every / fragments
    whole, rest = divmod(min(settings["tau"], every - 1) * fragments, every)
    rest /= fragments
    gradients = (rest, interval - rest) if rest else (interval,)
    cycle = len(gradients)
    merged = {"every": cycle * fragments, "tau": cycle * whole + bool(rest)}
    return StepPlan(settings | merged, gradients, cycle, whole + 1)


@dataclass(frozen=True)
class GradientSamples:
    """Samples of the workers' gradient times.

    Attributes
    ----------
    seconds, factors : array of shape (workers, samples)
        The time without slowdown, and the slowdown factor.
    persistence : float
        Number of consecutive gradients that have the same factor.
    """

    seconds: Floats
    factors: Floats
    persistence: float = 1.0

    @property
    def means(self) -> Floats:
        """Each worker's mean gradient time, with its slowdown."""
        means: Floats = self.seconds.mean(axis=1) * self.factors.mean(axis=1)
        return means

    def of_first(self, workers: int) -> "GradientSamples":
        """Return the samples of the first `workers` workers."""
        return replace(
            self, seconds=self.seconds[:workers], factors=self.factors[:workers]
        )

    def durations(self, plan: StepPlan, overheads: Floats | float = 0.0) -> Floats:
        """Return the durations of merged steps; each gradient adds `overheads`."""
        counts = np.resize(plan.gradients, SAMPLED_STEPS)
        seconds = _averaged(self.seconds, counts)
        factors = _averaged(self.factors, counts / self.persistence)
        durations: Floats = counts * (seconds * factors + overheads)
        return durations


def _averaged(samples: Floats, counts: Floats) -> Floats:
    """Return samples with the variance of a mean of `counts` independent ones."""
    mean = samples.mean(axis=1, keepdims=True)
    averaged: Floats = mean + (samples - mean) / np.sqrt(np.maximum(counts, 1.0))
    return averaged


def with_slowdowns(trial: Trial, seconds: Floats) -> GradientSamples:
    """Return the workers' gradient times, with samples of the trial's slowdowns."""
    factors, gradient = np.ones_like(seconds), float(seconds.mean())
    kind = kind_of(trial.slowdown)
    span = kind.last if isinstance(kind, RecordedSlowdown) else 0.0
    work = gradient if span else 0.0  # a recorded factor can end during a gradient
    for worker in slowed_workers(trial, trial.ranks):
        member = SlowestMember(trial, worker)
        for step in range(SAMPLED_STEPS):
            position = (step * SAMPLE_STRIDE % SAMPLED_STEPS + 1) / SAMPLED_STEPS
            factors[worker, step] = member.mean_factor(step, position * span, work)
    if not span or not gradient:
        return GradientSamples(seconds, factors)
    in_order = factors[
        :, np.argsort(np.arange(SAMPLED_STEPS) * SAMPLE_STRIDE % SAMPLED_STEPS)
    ]
    changes = np.count_nonzero(np.diff(in_order), axis=1).max()
    return GradientSamples(seconds, factors, max(1.0, span / gradient / (changes + 1)))
