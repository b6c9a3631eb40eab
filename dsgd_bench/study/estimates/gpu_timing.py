"""Timing of a problem on a GPU of this host, for the estimate of a study's duration.

A child process does the work, because a CUDA context would outlast the timing. It would
take memory from the ranks, and in exclusive mode their GPU.
"""

import math
import os
import statistics
import sys
import time
from collections.abc import Callable, Hashable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

import msgspec
import numpy as np

from dsgd_bench import arrays, problems
from dsgd_bench.batch.slurm import allocated_gpus
from dsgd_bench.errors import DsgdError, HangError
from dsgd_bench.host import environment, processes
from dsgd_bench.io import files, printing
from dsgd_bench.plugins import loader
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.ranks import launch, stopping
from dsgd_bench.trial import batch_sizes
from dsgd_bench.trial.scoring.evaluation_limits import (
    PASSES_PER_GRADIENT,
    count_evaluated,
)

TIMEOUT_SECONDS = 300.0
"""Time after which a model that is still being built or compiled stays untimed."""

WARM_UP_CALLS, TIMED_CALLS, TIMING_SECONDS = 2, 20, 1.0
"""A function is timed this often, unless the calls have taken this long."""

MAX_REBUILD_SECONDS = 20.0
"""Duration of a first build beyond which a second one is assumed to take as long."""


class GpuTiming(NamedTuple):
    """The seconds that a problem takes on a GPU.

    Attributes
    ----------
    trained_sample, evaluated_sample : float
        Seconds per sample of a gradient and of an evaluation.
    first_setup, setup : float
        Seconds until a new and a reused rank have built the problem and warmed up.
    """

    trained_sample: float
    evaluated_sample: float
    first_setup: float
    setup: float


_timings: dict[Hashable, GpuTiming | None] = {}


def count_gpus(machine: Machine) -> int:
    """Return the GPUs of this host, or 0 if they are not the ones of the ranks."""
    if allocated_gpus.is_in_slurm_job():
        return 0 if allocated_gpus.is_on_login_node() else _count_visible_gpus()
    return 0 if machine.slurm else _count_visible_gpus()


@cache
def _count_visible_gpus() -> int:
    with suppress(Exception):  # the ranks report a faulty CuPy or driver
        from dsgd_bench.arrays import cuda

        return cuda.count_gpus()
    return 0


def time_problem(trial: Trial, machine: Machine) -> GpuTiming | None:
    """Time a trial's problem once per process; None without a GPU, or if it fails."""
    is_submitted = stopping.STOP_VARIABLE in os.environ  # all its GPUs would wait
    if trial.compute.device == "cpu" or is_submitted or not count_gpus(machine):
        return None
    spec = trial.problem
    settings = msgspec.json.encode(spec.settings)
    key = spec.kind, spec.dtype, settings, trial.inputs, trial.compute.precision
    if key not in _timings:
        printing.print_stderr("timing a gradient on the GPU")
        _timings[key] = _time_in_child(trial, machine)
    return _timings[key]


def _time_in_child(trial: Trial, machine: Machine) -> GpuTiming | None:
    deadline = time.monotonic() + TIMEOUT_SECONDS

    def check_deadline() -> None:
        if time.monotonic() > deadline:
            raise HangError("the timing takes too long")

    # A trial reports the faults of the user's code, with their traceback.
    with suppress(DsgdError, OSError), environment.scratch_folder() as folder:
        request, answer = folder / "trial.json", folder / "timing.json"
        files.write_text(request, trial.to_json())
        command = [sys.executable, "-P", "-m", __name__, str(request), str(answer)]
        command.append(str(time.time()))
        variables = launch.launcher_environment(1, machine, sys.executable)
        processes.run(command, variables, folder / "log", on_poll=check_deadline)
        return msgspec.json.decode(answer.read_bytes(), type=GpuTiming)
    return None


def measure(trial: Trial, started: float) -> GpuTiming:
    """Time a trial's problem in this process, which was `started` at a Unix time."""
    device = arrays.get_device(trial.compute.device, 0, trial.compute.precision)

    def set_up() -> tuple[problems.Problem, Callable[[], object]]:
        problem = problems.make_for(trial, device)
        batch_sizes.enable_autotuning(problem, trial, 0)
        x, indices = problem.initial(), np.arange(trial.rank_batch) % problem.samples
        out = np.zeros_like(x)
        for _ in range(WARM_UP_CALLS):
            problem.gradient(x, indices, out)
        return problem, lambda: problem.gradient(x, indices, out)

    began = time.time()
    problem, compute_gradient = set_up()
    first_setup, setup = time.time() - started, time.time() - began
    trained_sample = _time_call(compute_gradient) / trial.rank_batch

    affordable = math.ceil(TIMING_SECONDS / trained_sample * PASSES_PER_GRADIENT / 2)
    sample = min(max(affordable, trial.rank_batch), trial.measure.sample or affordable)
    models = [problem.initial()]
    problem.evaluate(models, sample)
    evaluation = _time_call(lambda: problem.evaluate(models, sample))
    evaluated_sample = evaluation / count_evaluated(problem, sample)

    if setup < MAX_REBUILD_SECONDS:
        began = time.time()
        with suppress(Exception):  # two models may not fit
            set_up()
            setup = time.time() - began
    return GpuTiming(trained_sample, evaluated_sample, first_setup, setup)


def _time_call(function: Callable[[], object]) -> float:
    """Return the median seconds of a call that waits for the GPU to get its loss."""
    times: list[float] = []
    while len(times) < TIMED_CALLS and sum(times) < TIMING_SECONDS:
        began = time.perf_counter()
        function()
        times.append(time.perf_counter() - began)
    return statistics.median_low(times)


def _main(request: str, answer: str, started: str) -> None:
    trial = Trial.from_json(files.read_text(Path(request)))
    loader.trust(trial.sources)
    timing = measure(trial, float(started))
    files.write_bytes(Path(answer), msgspec.json.encode(timing))


if __name__ == "__main__":
    _main(*sys.argv[1:])
