"""The times of a workload on this host, for the duration that a benchmark announces."""

import time
from functools import lru_cache
from typing import NamedTuple

import msgspec
import numpy as np

from dsgd_bench import problems
from dsgd_bench.problems.usage import Usage
from dsgd_bench.spec.trial import ProblemSpec, Trial

UNTIMED_GRADIENTS = 6
"""Gradients with which a trial measures their time, warms up, and checks its model."""


class WorkloadTiming(NamedTuple):
    """A model's size, and the seconds of a micro-batch and of each trial's set-up."""

    model_bytes: int = 0
    gradient_seconds: float = 0.0
    setup_seconds: float = 0.0


def is_timed_by_ranks(trial: Trial) -> bool:
    """Return whether a trial has a workload for GPUs, which must not run here."""
    return trial.problem.kind == "torch" and not Usage.in_plan(trial).runs


def time_workload(trial: Trial) -> WorkloadTiming:
    """Time a trial's workload for CPUs, once per process; otherwise return zeros."""
    if trial.problem.kind != "torch" or trial.network or is_timed_by_ranks(trial):
        return WorkloadTiming()
    return _measure(msgspec.json.encode(trial.problem), Usage.in_trial(trial))


@lru_cache
def _measure(spec: bytes, usage: Usage) -> WorkloadTiming:
    began = time.monotonic()
    try:
        problem = problems.make(
            msgspec.json.decode(spec, type=ProblemSpec), 0, usage=usage
        )
        x, indices = problem.initial(), np.arange(usage.batch) % problem.samples
        g = np.zeros_like(x)
        built = time.monotonic()
        for _ in range(2):  # the first call also sets up kernels and buffers
            started = time.monotonic()
            problem.gradient(x, indices, g)
    except Exception:  # noqa: BLE001 (it is the user's code, and a trial reports it)
        return WorkloadTiming()
    gradient = time.monotonic() - started
    setup = built - began + UNTIMED_GRADIENTS * gradient
    return WorkloadTiming(x.nbytes, gradient, setup)
