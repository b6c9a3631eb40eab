"""The steps after which a pilot takes its target, and the samples that it evaluates."""

from dsgd_bench.config import read_study, tuned
from dsgd_bench.config.cells import resolve
from dsgd_bench.spec.trial import Study
from dsgd_bench.study.pilot.runs import PilotRuns
from dsgd_bench.trial.scoring.evaluation_limits import (
    EVALUATION_FRACTION,
    PASSES_PER_GRADIENT,
)

EVALUATIONS = 70
"""Typical number of models that a trial evaluates, per budget of the reference."""

MIN_SAMPLE, MIN_SAMPLE_FOR_WRITTEN = 256, 2048
"""The least evaluated samples. The sampling error shifts a written target, whereas the
pilot's own target allows for it."""


def read_steps(study: Study) -> int:
    """Return ``tune.target_steps``; 0 if the study does not set it."""
    return tuned.tune_options(study.tables).target_steps


def with_steps(study: Study, steps: int) -> Study:
    """Return a study with ``tune.target_steps``."""
    return read_study(study, {"tune.target_steps": steps})


def choose_default(study: Study) -> int:
    """Return the steps of a folder's first pilot; 0 for `resolve.TARGET_STEPS`."""
    is_large = any(
        trial.problem.kind == "torch" and trial.mpi_ranks > resolve.MAX_EARLY_RANKS
        for trial in study.trials
    )
    is_open = {resolve.TARGET, resolve.BUDGET} <= set(resolve.list_for_pilot(study))
    return resolve.LATE_TARGET_STEPS if is_large and is_open else 0


def limit_sample(study: Study, runs: PilotRuns) -> int | None:
    """Return the ``measure.sample`` at which evaluation costs a fifth of training.

    It is None if the study writes that key, or the default is small enough.
    """
    if not resolve.is_open(study.tables, resolve.SAMPLE):
        return None
    problem, measure = runs.problem, runs.reference.measure
    trained = runs.budget_epochs * problem.samples
    passes = EVALUATION_FRACTION * PASSES_PER_GRADIENT * trained / EVALUATIONS
    sample = round(max(passes / 2, passes - (problem.held or 0)))
    sample = max(sample, MIN_SAMPLE_FOR_WRITTEN if measure.has_target else MIN_SAMPLE)
    return sample if sample < min(measure.sample, problem.samples) else None
