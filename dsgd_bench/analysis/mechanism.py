"""Detection of runs that end before their algorithm's mechanism acts.

OD-SGD is synchronous SGD during its warm-up, and DiLoCo is independent training until
its first outer step. Such a run says nothing about the algorithm that it names. The
onset of the mechanism follows from the algorithm's facts and its period.
"""

from collections.abc import Mapping
from math import ceil
from statistics import fmean
from typing import Any, NamedTuple

from msgspec import structs

from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.algorithms.facts import Amount, Setup, evaluate_amount
from dsgd_bench.analysis.algorithm_facts import StoredAlgorithm, algorithm_facts
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.spec.trial import Trial


class InitialPhase(NamedTuple):
    """The steps of a worker before the mechanism acts.

    `key` is the study key that sets their number; it is empty if that is unknown.
    """

    steps: int
    name: str
    key: str

    @property
    def remedy(self) -> str:
        """The advice on how to shorten the phase."""
        place = f"with {self.key}" if self.key else "in the algorithm's settings"
        return f"shorten that phase {place}"


def initial_phase(
    facts: Algorithm | None,
    settings: Mapping[str, Any],
    participants: int,
    epoch_batches: float,
) -> InitialPhase | None:
    """Return an algorithm's initial phase; None if it acts from the first step.

    `epoch_batches` is the number of mini-batches in an epoch, or 0 if it is unknown.
    """
    if facts is None or participants == 1:
        return None
    setup = facts.setup(settings, participants)
    if warm_up := round(evaluate_amount(facts.warm_up, setup)):
        name = f"its warm-up of {warm_up} steps"
        return InitialPhase(warm_up, name, _key_of(facts.warm_up, setup))
    epochs = evaluate_amount(facts.warm_up_epochs, setup)
    if warm_up := ceil(round(epochs * epoch_batches / setup.workers, 6)):
        name = f"its warm-up of {warm_up} steps (until epoch {epochs:g})"
        return InitialPhase(warm_up, name, _key_of(facts.warm_up_epochs, setup))
    # A plug-in may give the setting `every` any meaning.
    has_period = "every" in setup.settings and not isinstance(facts, StoredAlgorithm)
    every = setup.every if has_period else 1
    period = max(every, round(evaluate_amount(facts.summed, setup)))
    if period == 1:
        return None
    key = "algorithm.every" if has_period else ""
    return InitialPhase(period - 1, f"its first period of {period} steps", key)


def _key_of(amount: Amount, setup: Setup) -> str:
    """Return the study key of the setting that a fact returns, or ``""``."""
    length = evaluate_amount(amount, setup)
    for name, value in setup.settings.items():
        if value == length:
            other = structs.replace(setup, settings={**setup.settings, name: 2 * value})
            if evaluate_amount(amount, other) != length:
                return f"algorithm.{name}"
    return ""


def unfinished_phase(run: RunMetrics) -> InitialPhase | None:
    """Return the initial phase, if a run reached its target or its end within it."""
    trial, counts = run.trial, run.times.steps_per_rank
    if not any(counts) or run.target.seconds == 0.0:
        return None
    steps = float(max(counts))
    if run.target.steps is not None:  # a mean, but the fastest worker acts first
        steps *= run.target.steps / fmean(counts)
    samples = (run.times.per_epoch or 0.0) * (run.times.samples_per_second or 0.0)
    batch = trial.factors.get("problem.batch", 1) * trial.ranks_per_worker
    batch *= trial.accumulation
    phase = initial_phase(
        trial.facts, trial.settings, trial.participants, samples / batch
    )
    return phase if phase and round(steps) <= phase.steps else None


def phase_after(trial: Trial, steps: float, epoch_samples: int) -> InitialPhase | None:
    """Return a trial's initial phase, if a worker is still in it after `steps`."""
    facts, batches = algorithm_facts(trial), epoch_samples / trial.step_batch
    phase = initial_phase(facts, trial.algorithm.settings, trial.ranks, batches)
    return phase if phase and steps <= phase.steps else None


def budget_warning(
    trial: Trial, label: str, steps: float | None, epoch_samples: int
) -> str:
    """Return a warning if `steps` per worker end in the initial phase, or ``""``."""
    if not (steps and (phase := phase_after(trial, steps, epoch_samples))):
        return ""
    return (
        f"{label}: the budget of {ceil(steps)} steps ends within {phase.name}, so the "
        f"result says nothing about this algorithm: {phase.remedy}, or raise "
        "study.budget"
    )
