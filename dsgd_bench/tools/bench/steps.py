"""``bench steps``: framework overhead per step over a raw-MPI training loop.

The baseline loop has the same gradient and kernels, but no timers, budget or trace. The
difference of the median step times includes the time that shared memory and CPU atomics
save over MPI, so it can be negative.
"""

from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Self, cast

import numpy as np

from dsgd_bench import problems
from dsgd_bench.algorithms.adpsgd import adpsgd
from dsgd_bench.algorithms.allreduce import allreduce
from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.analysis.stats.medians import estimate, median
from dsgd_bench.arrays import rng
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.termination import TerminationCounters
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.step_timers import monotonic
from dsgd_bench.fabric.wrapped import WrappedFabric
from dsgd_bench.io import printing
from dsgd_bench.problems import Problem
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    BudgetSpec,
    MeasureSpec,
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
from dsgd_bench.tools.bench.widths import benchmark_widths, parse_fitting_parameters
from dsgd_bench.trial.budget import Budget
from dsgd_bench.trial.scoring.snapshots import Snapshots
from dsgd_bench.trial.worker import TrialWorker, run_steps

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric
    from dsgd_bench.fabric.mpi.raw_averaging import RawAllReduce, RawPairAverage

STEPS_PER_RUN = 200
"""Steps per timed run. Runs of the framework and of the baseline are interleaved."""

BATCH = 32
SOFTMAX = ProblemSpec("softmax", batch=BATCH)
LR = 0.1

DESCRIPTION = """\
Measure the framework's overhead per training step on two ranks, compared with
a training loop that calls MPI directly."""


@dataclass(frozen=True)
class StepOptions(BenchmarkOptions):
    """Options of ``dsgd-bench bench steps``; see `BenchmarkOptions`."""

    sixteen_bit_parameters: int | None = None

    @classmethod
    def from_argv(cls, argv: Sequence[str]) -> Self:
        """Parse the command-line arguments, exiting if they are invalid."""
        parser = cls._make_parser("steps", DESCRIPTION, example="-i 20 -z 90,99")
        parser.add_argument(
            "--sixteen-bits",
            dest="sixteen_bit_parameters",
            type=parse_fitting_parameters,
            metavar="PARAMETERS",
            help="instead compare the CPU time of steps in bfloat16 and float32, for a "
            "model of this size; an iteration takes 8 steps (default: off)",
        )
        return cls(**vars(parser.parse_args(argv)), argv=tuple(argv))


@dataclass(frozen=True)
class StepTimings:
    """Seconds per step of one algorithm: the median of each run, on the slower rank.

    Attributes
    ----------
    framework, raw : list of float
        Times of the framework and of the raw-MPI baseline, from equally many
        interleaved runs.
    """

    algorithm: str
    framework: list[float]
    raw: list[float]

    @property
    def overhead(self) -> list[float]:
        """Overhead over the baseline in seconds per step, for each run."""
        return [f - b for f, b in zip(self.framework, self.raw, strict=True)]


def benchmark_steps(fabric: "MpiFabric", options: StepOptions) -> None:
    """Compare steps with raw MPI on a small problem; rank 0 prints. Collective.

    Raises
    ------
    ConfigError
        If there are not exactly two ranks.
    """
    from dsgd_bench.fabric.mpi.raw_averaging import RawAllReduce, RawPairAverage
    from dsgd_bench.fabric.mpi.shared_memory_fabric import create_host_fabric

    if fabric.size != 2:
        raise ConfigError(
            f"the benchmark 'steps' runs on 2 ranks, not {fabric.size}: start it as "
            "`dsgd-bench bench steps`"
        )
    if options.sixteen_bit_parameters is not None:
        benchmark_widths(fabric, options.sixteen_bit_parameters, options)
        return
    problem = problems.make(SOFTMAX, seed=0)
    node = create_host_fabric(fabric, "auto", problem.initial().nbytes)
    setup = {
        "MPI library": fabric.library,
        "Problem": f"softmax regression on digits, {problem.initial().size} "
        f"parameters, batches of {BATCH}",
        "Iterations": f"{options.iterations} runs of {STEPS_PER_RUN} steps, warm-up "
        f"{options.warm_up}",
        "Raw MPI": "the same gradient, then Allreduce (or compare-and-swap locks, Get "
        "and Put), then x - lr g",
    }
    lines = format_header(fabric, "steps: framework overhead per step", setup)
    timings = []
    for algorithm, make in ((allreduce, RawAllReduce), (adpsgd, RawPairAverage)):
        with (
            closing(_FrameworkLoop(node, algorithm, problem)) as loop,
            closing(make(fabric.comm, problem.initial())) as exchange,
        ):
            variants = (
                loop.run_steps,
                partial(_run_raw_steps, fabric, problem, exchange),
            )
            timings.append(_time_runs(fabric, algorithm.name, variants, options))
    if node is not fabric:
        cast(WrappedFabric, node).close()
    if fabric.rank == 0:
        printing.print_lines([*lines, *format_results(timings, options)])


TimedRun = Callable[[], float]
"""Function that takes `STEPS_PER_RUN` steps and returns their median seconds."""


def _time_runs(
    fabric: Fabric, name: str, variants: Sequence[TimedRun], options: StepOptions
) -> StepTimings:
    """Time runs of both variants interleaved in random order. Collective."""
    times: list[list[float]] = [[] for _ in variants]
    order = rng.generator(0, "order")  # the same on both ranks
    for _ in range(options.iterations + options.warm_up):
        for k in order.permutation(len(variants)):
            fabric.barrier()
            times[k].append(variants[k]())
    slower = np.max(fabric.gather(times), axis=0)[:, options.warm_up :]
    return StepTimings(name, *slower.tolist())


class _FrameworkLoop:
    """The training loop of `worker.run_steps`, with budget, timers and snapshots.

    The clock continues from one run to the next, because snapshots are much more
    frequent in the first milliseconds of a trial than later.
    """

    def __init__(self, fabric: Fabric, algorithm: Algorithm, problem: Problem) -> None:
        self._trial = Trial(
            ranks=fabric.size,
            algorithm=AlgorithmSpec(algorithm.name),
            problem=SOFTMAX,
            budget=BudgetSpec(steps=STEPS_PER_RUN),
        )
        self._worker = TrialWorker(self._trial, problem, fabric)
        self._synchronous = "synchronous" in algorithm.traits
        self._steps = algorithm.steps(problem.initial(), self._worker)
        self._snapshots = Snapshots(problem.initial(), MeasureSpec().snapshots)

    def run_steps(self) -> float:
        """Take `STEPS_PER_RUN` steps and return the median step time in seconds."""
        worker = self._worker
        with TerminationCounters(worker.fabric) as counters:
            budget = Budget(
                self._trial.budget,
                counters,
                batch=BATCH,
                epoch=worker.problem.samples,
                workers=worker.workers,
                synchronous=self._synchronous,
            )
            worker.state.elapsed = run_steps(
                self._steps, worker, budget, self._snapshots.record, BATCH
            )
        return median([row[1] for row in worker.fabric.ledger.rows])

    def close(self) -> None:
        """Free the algorithm's memory. Collective."""
        self._steps.close()


def _run_raw_steps(
    fabric: Fabric, problem: Problem, exchange: "RawAllReduce | RawPairAverage"
) -> float:
    """Take `STEPS_PER_RUN` raw-MPI steps and return the median step time in seconds."""
    x = problem.initial()
    g = np.zeros_like(x)
    random = rng.generator(0, "bench", fabric.rank)
    stamps = []
    for indices in random.integers(problem.samples, size=(STEPS_PER_RUN + 1, BATCH)):
        stamps.append(monotonic())
        problem.gradient(x, indices, g)
        exchange.step(g, x, LR)
    return median(np.diff(stamps).tolist())


def format_results(timings: Sequence[StepTimings], options: StepOptions) -> list[str]:
    """Return the table, the figures of merit and the command, as lines."""
    rows = []
    for timing in timings:
        row = {
            "Algorithm": timing.algorithm,
            "Framework(us)": f"{1e6 * median(timing.framework):.4g}",
            "Raw(us)": f"{1e6 * median(timing.raw):.4g}",
            "Overhead(us)": f"{1e6 * median(timing.overhead):.3g}",
        }
        overhead = estimate(timing.overhead)
        row["CI(us)"] = (
            f"{1e6 * overhead.low:.3g}-{1e6 * overhead.high:.3g}" if overhead else "-"
        )
        for name, times in (("Framework", timing.framework), ("Raw", timing.raw)):
            row |= spread_columns(
                name, times, options.percentiles, full=options.full, scale=1e6
            )
        rows.append(row)
    figures = [
        fom(f"step_beyond_bare_{timing.algorithm}", 1e6 * median(timing.overhead), "us")
        for timing in timings
    ]
    return [*format_table(rows), *figures, format_command("steps", options.argv)]
