"""``bench simulator``: simulator throughput in steps and events, and memory use."""

import gc
import platform
import resource
import shlex
from collections.abc import Sequence
from dataclasses import dataclass, field
from time import perf_counter
from typing import Self

from msgspec import structs

from dsgd_bench import problems
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.adpsgd import adpsgd
from dsgd_bench.analysis.stats.medians import median
from dsgd_bench.arrays import rng
from dsgd_bench.bench import bare_simulation
from dsgd_bench.bench.flags import MIB, Options, Parser, count, rank_counts, ranks
from dsgd_bench.bench.output import Row, fom, header, spread, table
from dsgd_bench.exchanges.termination import TerminationCounters
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import Interconnect, World
from dsgd_bench.io import printing
from dsgd_bench.spec.network import preset
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    BudgetSpec,
    ComputeSpec,
    ProblemSpec,
    Trial,
)
from dsgd_bench.trial import gradient_batching
from dsgd_bench.trial.budget import Budget
from dsgd_bench.trial.shared_state import SharedState
from dsgd_bench.trial.worker import TrialWorker, run_steps

NETWORK = "ethernet-10"

SECONDS = 0.02
"""Emulated compute time per step, in virtual seconds."""

EVENTS = 200
"""Events per rank in the run in which ranks only sleep."""

ITEM = 4
"""Bytes per model element."""

SAMPLES = 16_384
"""Number of samples of the quadratic problem, shared among the ranks."""

DIGITS = ProblemSpec("softmax", batch=4, settings={"data": "digits"})
"""Problem for the run that computes gradients on real data."""

TIMING = ProblemSpec("message", batch=1, settings={"dimension": 1, "samples": 2**20})
"""Problem for timing-only runs: one number represents the model in transfers."""

DESCRIPTION = """\
Measure the simulator's throughput in steps and events per second, and its
memory use."""


@dataclass(frozen=True)
class SimulatorOptions(Options):
    """Options of ``dsgd-bench bench simulator``.

    Attributes
    ----------
    workers : tuple of int
        Numbers of simulated ranks, each measured separately.
    algorithm : str
        Name of the simulated algorithm.
    dimension : int
        Number of float32 elements per model.
    steps : int
        Steps per worker.
    digits : int
        Number of ranks in an additional run of softmax regression on the digits data.
    ranks, iterations, warm_up, percentiles, full, words
        See `flags.Options`.
    """

    workers: tuple[int, ...] = (64, 1024, 10_000)
    algorithm: str = adpsgd.name
    dimension: int = 1000
    steps: int = 20
    digits: int = 256
    iterations: int = 3
    warm_up: int = 0
    ranks: int = 1  # the simulation runs in one process

    @classmethod
    def from_argv(cls, words: Sequence[str]) -> Self:
        """Parse the command-line arguments, exiting if they are invalid."""
        parser = Parser(
            "simulator",
            DESCRIPTION,
            example="-n 64,1024 --steps 50",
            iterations=cls.iterations,
            warm_up=cls.warm_up,
        )
        cls._add_workload(parser)
        return cls(**vars(parser.parse_args(words)), words=tuple(words))

    @classmethod
    def _add_workload(cls, parser: Parser) -> None:
        """Add the options that describe the simulated runs."""
        add = parser.add_argument
        add(
            "-n",
            dest="workers",
            type=_counts,
            metavar="N,...",
            default=cls.workers,
            help="numbers of simulated ranks (default: "
            f"{','.join(map(str, cls.workers))})",
        )
        add(
            "--algorithm",
            choices=_WITHOUT_SERVERS,
            default=cls.algorithm,
            help="algorithm to simulate (default: %(default)s)",
        )
        add(
            "--dimension",
            type=count,
            default=cls.dimension,
            help="model size in float32 elements (default: %(default)s)",
        )
        add(
            "--steps",
            type=count,
            default=cls.steps,
            help="number of steps per worker (default: %(default)s)",
        )
        add(
            "--digits",
            type=ranks,
            default=cls.digits,
            help="number of ranks in an additional run of softmax regression on the "
            "digits data set (default: %(default)s)",
        )


_WITHOUT_SERVERS = [name for name, a in ALGORITHMS.items() if not a.servers({}, 2)]


def _counts(text: str) -> tuple[int, ...]:
    return tuple(rank_counts(text))


@dataclass
class Found:
    """Measurements for one number of workers.

    Attributes
    ----------
    seconds : list of float
        Seconds per worker-step, one per run.
    events : list of float
        Seconds per event of the same runs.
    timing : list of float
        Seconds per worker-step of the timing-only runs.
    sleeps : list of float
        Seconds per event of the runs in which ranks only sleep.
    bare : list of float
        Seconds per worker-step of `bare_simulation`, interleaved with the other runs.
    peak : int
        Peak resident memory of the process so far, in bytes.
    """

    seconds: list[float] = field(default_factory=list)
    events: list[float] = field(default_factory=list)
    timing: list[float] = field(default_factory=list)
    sleeps: list[float] = field(default_factory=list)
    bare: list[float] = field(default_factory=list)
    peak: int = 0


def simulator(fabric: Fabric, options: SimulatorOptions) -> None:
    """Time simulations with full models and timing-only ones; print the results."""
    facts = {
        "Simulated": f"{options.algorithm}, quadratic, {options.dimension} parameters, "
        f"batch 1, {options.steps} steps of {1e3 * SECONDS:g} ms, on {NETWORK}",
        "Iterations": f"{options.iterations}, warm-up {options.warm_up}",
        "Baseline": "minimal event loop for pairwise gossip, one heap event per step",
        "Python": f"{platform.python_version()}, one thread",
    }
    printing.print_lines(header(fabric, "simulator: throughput and memory use", facts))
    found = {size: _measure(size, options) for size in options.workers}
    printing.print_lines(report(found, _measure_digits(options), options))


def _measure_digits(options: SimulatorOptions) -> list[float]:
    """Return the seconds per worker-step on handwritten digits, one per run."""
    size, found = options.digits, []
    for number in range(options.iterations + options.warm_up):
        world = World(size, Interconnect(preset(NETWORK), size), seed=number)
        found.append(_steps(world, options, DIGITS) / (size * options.steps))
    return found[options.warm_up :]


def _measure(size: int, options: SimulatorOptions) -> Found:
    settings = {"dimension": options.dimension, "samples": max(SAMPLES, size)}
    bowl = ProblemSpec("quadratic", batch=1, settings=settings)
    on_wire = structs.replace(preset(NETWORK), wire_bytes=ITEM * options.dimension)
    found = Found()
    for number in range(options.iterations + options.warm_up):
        kept = found if number >= options.warm_up else Found()
        world = World(size, Interconnect(preset(NETWORK), size), seed=number)
        took = _steps(world, options, bowl)
        kept.seconds.append(took / (size * options.steps))
        kept.events.append(took / world.events)
        world = World(size, Interconnect(on_wire, size, model_bytes=ITEM), seed=number)
        kept.timing.append(_steps(world, options, TIMING) / (size * options.steps))
        idle = World(size, Interconnect(preset(NETWORK), size), seed=number)
        kept.sleeps.append(_sleeps(idle) / idle.events)
        took = bare_simulation.run(size, options.dimension, options.steps, SECONDS)
        kept.bare.append(took / (size * options.steps))
    found.peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024
    return found


def _steps(world: World, options: SimulatorOptions, asked: ProblemSpec) -> float:
    """Run the simulation; return its wall-clock seconds, including rank setup."""
    trial = Trial(
        ranks=world.size,
        algorithm=AlgorithmSpec(options.algorithm),
        problem=asked,
        compute=ComputeSpec("emulated", SECONDS),
        budget=BudgetSpec(steps=options.steps),
    )
    problem = problems.make(trial.problem, trial.seed)
    algorithm = ALGORITHMS[options.algorithm]
    together = SharedState(
        problem, batcher=gradient_batching.make_batcher(problem, asked.batch)
    )

    def work(fabric: Fabric) -> None:
        worker = TrialWorker(trial, problem, fabric, shared=together)
        x = problem.initial()
        with TerminationCounters(fabric) as board:
            steps = algorithm.steps(x, worker)
            budget = Budget(
                trial.budget,
                board,
                batch=asked.batch,
                epoch=problem.samples,
                workers=worker.workers,
                synchronous=algorithm.synchronous,
                lead=lambda: worker.lead,
            )
            run_steps(steps, worker, budget, None, asked.batch)
            steps.close()

    gc.collect()  # free the previous run's ranks, as a study does between trials
    started = perf_counter()
    world.run(work)
    return perf_counter() - started


def _sleeps(world: World) -> float:
    """Simulate ranks that sleep for random times; return the wall-clock seconds."""
    times = rng.generator(0, "sleeps").exponential(SECONDS, EVENTS).tolist()

    def work(fabric: Fabric) -> None:
        for k in range(EVENTS):
            fabric.pause(times[(k + fabric.rank) % EVENTS])
            world.record_progress()

    started = perf_counter()
    world.run(work)
    return perf_counter() - started


def report(
    found: dict[int, Found], digits: list[float], options: SimulatorOptions
) -> list[str]:
    """Return the table, the speed on digits, the figures of merit and the command."""
    rows, figures = [], []
    for size, one in found.items():
        step, timing, event, sleep, bare = map(
            median, (one.seconds, one.timing, one.events, one.sleeps, one.bare)
        )
        row: Row = {
            "Workers": str(size),
            "Worker-steps/s": f"{1 / step:.0f}",
            "Baseline": f"{1 / bare:.0f}",
            "Simulator/baseline": f"{bare / step:.3f}",
            "Timing-only/baseline": f"{bare / timing:.3f}",
            "Events/s": f"{1 / event:.0f}",
            "Sleeps/s": f"{1 / sleep:.0f}",
            "Peak memory (MiB)": f"{one.peak / MIB:.0f}",
        }
        row |= spread("Step", one.seconds, options.percentiles, full=options.full)
        rows.append(row)
        figures += [
            fom(f"worker_steps_{size}", 1 / step, "1/s"),
            fom(f"worker_steps_over_bare_{size}", bare / step, "1"),
            fom(f"timing_only_over_bare_{size}", bare / timing, "1"),
            fom(f"events_{size}", 1 / event, "1/s"),
            fom(f"events_without_model_{size}", 1 / sleep, "1/s"),
            fom(f"peak_memory_{size}", one.peak / MIB, "MiB"),
        ]
    speed = 1 / median(digits)
    real = f"# Softmax on digits, batch {DIGITS.batch}, {options.digits} workers: "
    figures.append(fom(f"worker_steps_digits_{options.digits}", speed, "1/s"))
    command = shlex.join(["dsgd-bench", "bench", "simulator", *options.words])
    return [*table(rows), f"{real}{speed:.0f} worker-steps/s", *figures, command]
