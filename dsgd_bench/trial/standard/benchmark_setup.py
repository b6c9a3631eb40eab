"""The preparation of a benchmark's trial: its admission, its length and its markers."""

from typing import Any, NamedTuple

import numpy as np

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.arrays import Device, finish
from dsgd_bench.config.standard.benchmark_forms import form_of
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.problems import Problem
from dsgd_bench.spec.benchmark import (
    ALL_REDUCE_KEY,
    EXCLUSION_KEY,
    RATES_KEY,
    WHOLE_MODELS_KEY,
)
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trial import gradient_time
from dsgd_bench.trial.scoring import final_all_reduce
from dsgd_bench.trial.standard import omission
from dsgd_bench.trial.standard.markers import coverage
from dsgd_bench.trial.standard.scaled_limits import scale_limits
from dsgd_bench.trial.standard.trial_length import TrialLength, choose_length


class BenchmarkSetup(NamedTuple):
    """Entries for a trial's provenance, and its length if it marks its gradients."""

    provenance: dict[str, Any]
    length: TrialLength | None = None


def prepare(
    fabric: Fabric, trial: Trial, problem: Problem, device: Device
) -> BenchmarkSetup:
    """Measure the links, and plan a benchmark's trial; collective.

    Raises
    ------
    OmittedError
        If the trial does not fit the memory or the time.
    """
    model_bytes = omission.count_wire_bytes(trial, problem)
    planned = scale_limits(trial, model_bytes)
    traffic_seconds, rates = omission.admit(fabric, planned, problem, device)
    provenance: dict[str, Any] = {RATES_KEY: rates} if rates else {}
    if not trial.marks_gradients:
        return BenchmarkSetup(provenance)
    seconds = _time_gradient(fabric, trial, problem)
    scaled = scale_limits(trial, model_bytes, seconds)
    length = choose_length(scaled, seconds, traffic_seconds)
    if exclusion := coverage.explain_exclusion(trial, problem.dimension):
        provenance[EXCLUSION_KEY] = exclusion
        return BenchmarkSetup(provenance, length._replace(marked_steps=0))
    provenance[WHOLE_MODELS_KEY] = coverage.reads_whole_models(trial)
    return BenchmarkSetup(provenance, length)


def has_collectives(trial: Trial) -> bool:
    """Return whether a trial may run collectives on models, between its workers.

    Only the benchmark's own forms are known not to: with other settings, SGP does.
    """
    is_all_reduce = ALGORITHMS[trial.algorithm.kind].traffic == "all-reduce"
    averages = trial.measure.has_target or trial.pauses or trial.failures.is_active
    return is_all_reduce or averages or form_of(trial) is None


def time_all_reduce(fabric: Fabric, trial: Trial, problem: Problem) -> dict[str, float]:
    """In an undisturbed trial of all-reduce, time a blocking one; collective."""
    is_all_reduce = ALGORITHMS[trial.algorithm.kind].traffic == "all-reduce"
    is_undisturbed = trial.slowdown.kind == "none"
    if not (is_all_reduce and is_undisturbed and fabric.size > 1):
        return {}
    seconds = final_all_reduce.measure(fabric, problem.initial())
    fabric.reclaim()
    return {ALL_REDUCE_KEY: seconds}


def _time_gradient(fabric: Fabric, trial: Trial, problem: Problem) -> float:
    """Return the seconds of the fastest rank's gradient; collective."""
    times = gradient_time.for_rank(trial.compute, seed=trial.seed, rank=0)
    if seconds := trial.compute.seconds * trial.compute.accumulation or times.seconds(
        0
    ):
        return seconds
    x, indices = problem.initial(), np.arange(trial.rank_batch) % problem.samples
    g = np.zeros_like(x)
    for _ in range(2):  # the first call also sets up kernels and buffers
        started = fabric.now()
        problem.gradient(x, indices, g)
        finish(g)
    return fabric.agree(fabric.now() - started, min) * trial.compute.accumulation
