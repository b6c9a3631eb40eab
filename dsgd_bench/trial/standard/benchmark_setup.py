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
    """Entries for a trial's provenance; `Runtime` describes the other fields."""

    provenance: dict[str, Any]
    length: TrialLength | None
    gradient_seconds: float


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
    computes = fabric.kind == "mpi" and trial.problem.kind != "message"
    emulated, measured = _emulated_seconds(trial), [0.0]
    if computes or not emulated:
        measured = _time_gradients(fabric, trial, problem)
    if not trial.marks_gradients:
        return BenchmarkSetup(provenance, None, max(measured))
    seconds = emulated or min(measured)
    scaled = scale_limits(trial, model_bytes, seconds)
    length = choose_length(scaled, seconds, traffic_seconds)
    if exclusion := coverage.explain_exclusion(trial, problem.dimension):
        provenance[EXCLUSION_KEY] = exclusion
        length = length._replace(marked_steps=0)
    else:
        provenance[WHOLE_MODELS_KEY] = coverage.reads_whole_models(trial)
    return BenchmarkSetup(provenance, length, max(measured))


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


def _emulated_seconds(trial: Trial) -> float:
    """Return the emulated time of a step's gradients; 0 if it is measured."""
    times = gradient_time.for_rank(trial.compute, seed=trial.seed, rank=0)
    return trial.compute.seconds * trial.compute.accumulation or times.seconds(0)


def _time_gradients(fabric: Fabric, trial: Trial, problem: Problem) -> list[float]:
    """Return each rank's seconds for computing a step's gradients; collective."""
    x, indices = problem.initial(), np.arange(trial.rank_batch) % problem.samples
    g = np.zeros_like(x)
    for _ in range(2):  # the first call also sets up kernels and buffers
        fabric.barrier()  # shows the watchdog that the ranks make progress
        started = fabric.now()
        problem.gradient(x, indices, g)
        finish(g)
    return fabric.gather((fabric.now() - started) * trial.compute.accumulation)
