"""``bench steps --sixteen-bits``: the CPU time of a step in bfloat16 and in float32.

The sweep's forms for large messages train a small model with ballast. Its gradient is
padded by sleeping, so the CPU time of all threads is that of the passes over memory.
"""

import gc
from contextlib import closing
from itertools import islice
from time import process_time
from typing import TYPE_CHECKING, Any, Literal

from dsgd_bench import problems
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.stats.medians import median
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.wrapped import WrappedFabric
from dsgd_bench.host import environment
from dsgd_bench.io import printing
from dsgd_bench.spec import communication
from dsgd_bench.spec.model_size import parse_parameters
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    BudgetSpec,
    ComputeSpec,
    OptimizerSpec,
    ProblemSpec,
    Trial,
)
from dsgd_bench.tools.bench.options import BenchmarkOptions
from dsgd_bench.tools.bench.output import (
    fom,
    format_command,
    format_header,
    format_table,
    spread_columns,
)
from dsgd_bench.trial.ballast import with_ballast
from dsgd_bench.trial.worker import TrialWorker

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

FORMS: dict[str, dict[str, Any]] = {
    "allreduce-bucketed": {"buckets": 8},
    "odsgd-colocated": {"warmup": 0},
    "dasgd": {},
    "osgp": {},
    "adpsgd-shared": {},
}
TRANSPORTS: tuple[Literal["shared", "mpi"], ...] = ("shared", "mpi")
STEPS_PER_RUN = 8

GRADIENT_SECONDS_PER_PARAMETER = 0.087 / 25.6e6
"""The ratio of the sweep's large messages, which is that of ResNet-50."""

BYTES_PER_PARAMETER = 2 * 12 * 4
"""Memory for two ranks with twelve float32 vectors each."""


def parse_fitting_parameters(text: str) -> int:
    """Parse a parameter count.

    Raises
    ------
    ConfigError
        If it is invalid, or the benchmark would exceed the available memory.
    """
    parameters, available = parse_parameters(text), environment.available_memory()
    if available and parameters * BYTES_PER_PARAMETER > available:
        raise ConfigError(
            f"{text} parameters exceed the available memory: give at most "
            f"{available // BYTES_PER_PARAMETER:,}"
        )
    return parameters


def benchmark_widths(
    world: "MpiFabric", parameters: int, options: BenchmarkOptions
) -> None:
    """Time every form in both widths, on both transports; rank 0 prints. Collective."""
    from dsgd_bench.fabric.mpi.shared_memory_fabric import create_host_fabric

    world.oversubscribed = True  # waits sleep, because spinning would count as work
    setup = {
        "MPI library": world.library,
        "Model": f"{parameters:,} parameters, SGD with momentum",
        "Iterations": f"{options.iterations} runs of {STEPS_PER_RUN} steps, warm-up "
        f"{options.warm_up}",
    }
    header = format_header(world, "steps: CPU time per step and rank", setup)
    rows, figures = [], []
    for transport in TRANSPORTS:
        fabric = create_host_fabric(world, transport, 4 * parameters)
        for kind in FORMS:
            row, seconds = {"Algorithm": kind, "Transport": transport}, {}
            for dtype in ("float32", "bfloat16"):
                times = _time_runs(
                    fabric, _make_trial(kind, dtype, parameters), options
                )
                fabric.reclaim()
                gc.collect()  # reference cycles hold the vectors
                seconds[dtype] = median(times)
                row[f"{dtype}(ms)"] = f"{1e3 * seconds[dtype]:.3g}"
                row |= spread_columns(
                    dtype, times, options.percentiles, full=options.full, scale=1e3
                )
            ratio = seconds["bfloat16"] / seconds["float32"]
            rows.append(row | {"Ratio": f"{ratio:.2f}"})
            figures.append(fom(f"sixteen_bit_cpu_{kind}_{transport}", ratio, "x"))
        if isinstance(fabric, WrappedFabric):
            fabric.close()
    if world.rank == 0:
        command = format_command("steps", options.argv)
        printing.print_lines([*header, *format_table(rows), *figures, command])


def _make_trial(kind: str, dtype: str, parameters: int) -> Trial:
    seconds = GRADIENT_SECONDS_PER_PARAMETER * parameters
    return Trial(
        ranks=2,
        algorithm=AlgorithmSpec(kind, FORMS[kind] | {communication.KEY: dtype}),
        problem=ProblemSpec("softmax", batch=4),
        optimizer=OptimizerSpec(lr=0.01, momentum=0.75),
        compute=ComputeSpec("emulated", seconds, parameters=parameters),
        budget=BudgetSpec(steps=STEPS_PER_RUN),
    )


def _time_runs(fabric: Fabric, trial: Trial, options: BenchmarkOptions) -> list[float]:
    """Return each run's CPU seconds per step, as the mean of the ranks; collective."""
    trained = problems.make(trial.problem, seed=0)
    problem = with_ballast(trial, trained, is_scaled=False)
    worker, times = TrialWorker(trial, problem, fabric), []
    algorithm, settings = ALGORITHMS[trial.algorithm.kind], trial.algorithm.settings
    with closing(algorithm.start(problem.initial(), worker, settings)) as steps:
        next(steps)
        fabric.ledger.open()
        for _ in range(options.warm_up + options.iterations):
            started = process_time()
            for _ in islice(steps, STEPS_PER_RUN):
                fabric.ledger.close_step(loss=worker.loss, samples=trial.step_batch)
            times.append((process_time() - started) / STEPS_PER_RUN)
    by_run = zip(*fabric.gather(times[options.warm_up :]), strict=True)
    return [sum(seconds) / fabric.size for seconds in by_run]
