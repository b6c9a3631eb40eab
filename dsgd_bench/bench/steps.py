"""``bench steps``: framework overhead per step over a raw-MPI training loop."""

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
from dsgd_bench.bench.flags import Options, Parser
from dsgd_bench.bench.output import Row, command, fom, header, spread, table
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.termination import TerminationCounters
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.step_timers import monotonic
from dsgd_bench.fabric.wrapped import WrappedFabric
from dsgd_bench.io import printing
from dsgd_bench.problems import Problem
from dsgd_bench.spec.trial import AlgorithmSpec, BudgetSpec, ProblemSpec, Trial
from dsgd_bench.trial.budget import Budget
from dsgd_bench.trial.worker import TrialWorker, run_steps

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric
    from dsgd_bench.fabric.mpi.raw_averaging import RawAllReduce, RawPairAverage

STRETCH = 200
"""Steps per timed run. Runs of the framework and of the baseline are interleaved."""

BATCH = 32
SOFTMAX = ProblemSpec("softmax", batch=BATCH)
LR = 0.1

DESCRIPTION = """\
Measure the framework's overhead per training step on two ranks, compared with
a training loop that calls MPI directly."""


@dataclass(frozen=True)
class StepOptions(Options):
    """Options of ``dsgd-bench bench steps``; see `flags.Options`."""

    @classmethod
    def from_argv(cls, words: Sequence[str]) -> Self:
        """Parse the command-line arguments, exiting if they are invalid."""
        parser = Parser(
            "steps",
            DESCRIPTION,
            example="-i 20 -z 90,99",
            iterations=cls.iterations,
            warm_up=cls.warm_up,
        )
        return cls(**vars(parser.parse_args(words)), words=tuple(words))


@dataclass(frozen=True)
class StepTimes:
    """Seconds per step of one algorithm: the median of each run, on the slower rank.

    Attributes
    ----------
    algorithm : str
        Name of the algorithm.
    framework, bare : list of float
        Times of the framework and of the raw-MPI baseline, from equally many
        interleaved runs.
    """

    algorithm: str
    framework: list[float]
    bare: list[float]

    @property
    def beyond(self) -> list[float]:
        """Overhead over the baseline in seconds per step, for each run."""
        return [f - b for f, b in zip(self.framework, self.bare, strict=True)]


def steps(fabric: "MpiFabric", options: StepOptions) -> None:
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
    problem = problems.make(SOFTMAX, seed=0)
    node = create_host_fabric(fabric, "auto", problem.initial().nbytes)
    facts = {
        "MPI library": fabric.library,
        "Problem": f"softmax regression on digits, {problem.initial().size} "
        f"parameters, batches of {BATCH}",
        "Iterations": f"{options.iterations} runs of {STRETCH} steps, warm-up "
        f"{options.warm_up}",
        "Raw MPI": "the same gradient, then Allreduce (or compare-and-swap locks, Get "
        "and Put), then x - lr g",
    }
    lines = header(fabric, "steps: framework overhead per step", facts)
    found = []
    for algorithm, make in ((allreduce, RawAllReduce), (adpsgd, RawPairAverage)):
        with (
            closing(_Driven(node, algorithm, problem)) as driven,
            closing(make(fabric.comm, problem.initial())) as exchange,
        ):
            forms = (driven.stretch, partial(_bare_stretch, fabric, problem, exchange))
            found.append(_in_turns(fabric, algorithm.name, forms, options))
    if node is not fabric:
        cast(WrappedFabric, node).close()
    if fabric.rank == 0:
        printing.print_lines([*lines, *report(found, options)])


Form = Callable[[], float]
"""Function that takes `STRETCH` steps and returns the median step time in seconds."""


def _in_turns(
    fabric: Fabric, name: str, forms: Sequence[Form], options: StepOptions
) -> StepTimes:
    """Time runs of both variants interleaved in random order. Collective."""
    times: list[list[float]] = [[] for _ in forms]
    order = rng.generator(0, "order")  # the same on both ranks
    for _ in range(options.iterations + options.warm_up):
        for k in order.permutation(len(forms)):
            fabric.barrier()
            times[k].append(forms[k]())
    slower = np.max(fabric.gather(times), axis=0)[:, options.warm_up :]
    return StepTimes(name, *slower.tolist())


class _Driven:
    """Training loop as `worker.run_steps` runs it, with a budget and step timers."""

    def __init__(self, fabric: Fabric, algorithm: Algorithm, problem: Problem) -> None:
        self._trial = Trial(
            ranks=fabric.size,
            algorithm=AlgorithmSpec(algorithm.name),
            problem=SOFTMAX,
            budget=BudgetSpec(steps=STRETCH),
        )
        self._worker = TrialWorker(self._trial, problem, fabric)
        self._synchronous = "synchronous" in algorithm.traits
        self._steps = algorithm.steps(problem.initial(), self._worker)
        self._like = problem.initial()

    def stretch(self) -> float:
        """Take `STRETCH` steps and return the median step time in seconds."""
        worker = self._worker
        with TerminationCounters(worker.fabric) as board:
            budget = Budget(
                self._trial.budget,
                board,
                batch=BATCH,
                epoch=worker.problem.samples,
                workers=worker.workers,
                synchronous=self._synchronous,
            )
            run_steps(self._steps, worker, budget, None, BATCH)
        return median([row[1] for row in worker.fabric.ledger.rows])

    def close(self) -> None:
        """Free the algorithm's memory. Collective."""
        self._steps.close()


def _bare_stretch(
    fabric: Fabric, problem: Problem, exchange: "RawAllReduce | RawPairAverage"
) -> float:
    """Take `STRETCH` raw-MPI steps and return the median step time in seconds."""
    x = problem.initial()
    g = np.zeros_like(x)
    drawn = rng.generator(0, "bench", fabric.rank)
    stamps = []
    for indices in drawn.integers(problem.samples, size=(STRETCH + 1, BATCH)):
        stamps.append(monotonic())
        problem.gradient(x, indices, g)
        exchange.step(g, x, LR)
    return median(np.diff(stamps).tolist())


def report(found: Sequence[StepTimes], options: StepOptions) -> list[str]:
    """Return the table, the figures of merit and the command, as lines."""
    lines = table([_row(one, options) for one in found])
    lines += [
        fom(f"step_beyond_bare_{one.algorithm}", 1e6 * median(one.beyond), "us")
        for one in found
    ]
    return [*lines, command("steps", options.words)]


def _row(found: StepTimes, options: StepOptions) -> Row:
    row = {
        "Algorithm": found.algorithm,
        "Framework(us)": f"{1e6 * median(found.framework):.4g}",
        "Raw(us)": f"{1e6 * median(found.bare):.4g}",
        "Overhead(us)": f"{1e6 * median(found.beyond):.3g}",
    }
    beyond = estimate(found.beyond)
    row["CI(us)"] = f"{1e6 * beyond.low:.3g}-{1e6 * beyond.high:.3g}" if beyond else "-"
    for name, times in (("Framework", found.framework), ("Raw", found.bare)):
        row |= spread(
            name, times, options.percentiles, full=options.full, per_second=1e6
        )
    return row
