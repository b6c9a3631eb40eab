"""``bench tuning``: CPU time of a search run, relative to the full simulated trial."""

import math
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Self

from threadpoolctl import threadpool_limits

from dsgd_bench import config
from dsgd_bench.analysis.stats.medians import median
from dsgd_bench.errors import LaunchError
from dsgd_bench.host import environment
from dsgd_bench.io import printing
from dsgd_bench.spec.network import DEFAULT_PRESET
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import simulation
from dsgd_bench.study.process_pool import SilentDisplay
from dsgd_bench.tools.bench.options import BenchmarkOptions
from dsgd_bench.tools.bench.output import (
    OutputRow,
    fom,
    format_command,
    format_plain_header,
    format_table,
    spread_columns,
)
from dsgd_bench.tools.tuning.backends import SimulatorBackend

DESCRIPTION = """\
Measure the CPU time of one run of a hyperparameter search, which stops at the
target and writes no trace, against the same trial simulated in full."""

ALGORITHM_NAMES = ("allreduce", "dpsgd-atc", "adpsgd")
"""One algorithm each for all-reduce, synchronous gossip and asynchronous gossip."""

WORKERS, STEPS, SNAPSHOTS = 8, 610, 80
GRADIENT_SECONDS = 0.01

WARM_UP_STEPS = 10
"""A short trial suffices to load the modules and the data."""

TARGET_LOSS = 0.15
"""All algorithms reach this loss after 15 to 30 % of the budget."""


@dataclass(frozen=True)
class TuningOptions(BenchmarkOptions):
    """Options of ``dsgd-bench bench tuning``; see `BenchmarkOptions`."""

    iterations: int = 3
    warm_up: int = 1
    ranks: int = 0  # this benchmark needs no MPI

    @classmethod
    def from_argv(cls, argv: Sequence[str]) -> Self:
        """Parse the command-line arguments, exiting if they are invalid."""
        parser = cls._make_parser("tuning", DESCRIPTION, example="-i 5")
        return cls(**vars(parser.parse_args(argv)), argv=tuple(argv))


@dataclass
class SearchTimings:
    """Measurements for one algorithm.

    Attributes
    ----------
    full, search : list of float
        CPU seconds of the full trial and of the search run, per iteration.
    budget_used : float
        Fraction of the budget's gradients that the search run computes.
    """

    full: list[float] = field(default_factory=list)
    search: list[float] = field(default_factory=list)
    budget_used: float = math.nan

    @property
    def ratio(self) -> float:
        """Median over the iterations of the search run's time over the trial's."""
        return median([s / f for s, f in zip(self.search, self.full, strict=True)])


def benchmark_tuning(_: None, options: TuningOptions) -> None:
    """Alternate full trials and search runs; print the results.

    Raises
    ------
    LaunchError
        If a trial fails.
    """
    setup = {
        "Trial": f"{WORKERS} workers, {STEPS} steps, MLP on digits, {SNAPSHOTS} "
        f"snapshots, target loss {TARGET_LOSS}",
        "Full": "simulated to the end of the budget, with a trace; no report",
        "Search": "simulated until the target is reached; alternating with Full",
        "Iterations": f"{options.iterations}, warm-up {options.warm_up}",
    }
    printing.print_lines(format_plain_header("tuning: CPU time of a search run", setup))
    with threadpool_limits(1, "blas"):
        timings = {}
        for name in ALGORITHM_NAMES:
            measure(workload(name, WARM_UP_STEPS), options.warm_up)
            timings[name] = measure(workload(name), options.iterations)
    printing.print_lines(format_results(timings, options))


def workload(algorithm: str, steps: int = STEPS) -> Trial:
    """Return the trial that is timed."""
    tables = {
        "study": {"ranks": WORKERS, "budget": {"steps": steps}},
        "problem": {"kind": "mlp", "data": "digits"},
        "algorithm": {"kind": algorithm},
        "optimizer": {"lr": 0.5},
        "compute": {"mode": "emulated", "seconds": GRADIENT_SECONDS},
        "measure": {"target": {"loss": TARGET_LOSS}, "snapshots": SNAPSHOTS},
        "network": {"preset": DEFAULT_PRESET},
    }
    return config.read_study(tables).trials[0]


def measure(trial: Trial, iterations: int) -> SearchTimings:
    """Time a trial with a budget in steps, in full and as a search run."""
    timings = SearchTimings()
    for _ in range(iterations):
        timings.full.append(_time_full_trial(trial))
        started = time.process_time()
        result = SimulatorBackend().run(trial, math.inf)
        timings.search.append(time.process_time() - started)
        timings.budget_used = result.steps / (trial.ranks * (trial.budget.steps or 1))
    return timings


def _time_full_trial(trial: Trial) -> float:
    with environment.scratch_folder() as folder:
        study = Study("tuning", folder, (trial,))
        started = time.process_time()
        outcome = simulation.simulate_study(study, folder, SilentDisplay())
        seconds = time.process_time() - started
    if outcome.failed:
        raise LaunchError(f"the full trial failed: {outcome.failed[0][1]}")
    return seconds


def format_results(
    timings: dict[str, SearchTimings], options: TuningOptions
) -> list[str]:
    """Return the table, the figures of merit and the command, as lines."""
    rows, figures = [], []
    for name, timing in timings.items():
        row: OutputRow = {
            "Algorithm": name,
            "Budget(%)": f"{100 * timing.budget_used:.0f}",
            "Full(ms)": f"{1e3 * median(timing.full):.0f}",
            "Search(ms)": f"{1e3 * median(timing.search):.0f}",
            "Ratio": f"{timing.ratio:.3f}",
        }
        row |= spread_columns(
            "Search", timing.search, options.percentiles, full=options.full
        )
        rows.append(row)
        figures.append(fom(f"tuning_ratio_{name.replace('-', '_')}", timing.ratio, "1"))
    return [*format_table(rows), *figures, format_command("tuning", options.argv)]
