"""``bench startup``: launch and shutdown overhead, measured with a one-step trial."""

import os
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from time import time
from typing import Self

from dsgd_bench.algorithms.allreduce import allreduce
from dsgd_bench.analysis.stats.medians import median
from dsgd_bench.bench.flags import Options, Parser, rank_counts
from dsgd_bench.bench.output import Row, command, fom, heading, spread, table
from dsgd_bench.errors import LaunchError
from dsgd_bench.host import environment, milestones
from dsgd_bench.io import printing
from dsgd_bench.io.escape import printable
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import AlgorithmSpec, BudgetSpec, ProblemSpec, Study, Trial
from dsgd_bench.study import launch, runner

LIBRARIES = "from mpi4py import MPI; import numpy, h5py"
"""Baseline program: the imports that any comparable program needs."""

PHASES = ("imports", "MPI_Init", "preflight", "trial", "merging", "ending")
"""Phases of a trial on rank 0: imports; MPI initialization; the test of asynchronous
RMA progress; warm-up, step and evaluation; merging the shards into one trace; and
shutdown until the launcher exits."""

DESCRIPTION = """\
Measure the launch and shutdown time of a trial, phase by phase, using trials
of a single step."""


@dataclass(frozen=True)
class StartupOptions(Options):
    """Options of ``dsgd-bench bench startup``.

    Attributes
    ----------
    sizes : tuple of int
        Numbers of ranks.
    ranks, iterations, warm_up, percentiles, full, words
        See `flags.Options`. Only the very first trial tests asynchronous RMA progress;
        later trials reuse its result.
    """

    sizes: tuple[int, ...] = (2, 16)
    iterations: int = 5
    warm_up: int = 1
    ranks: int = 0  # this benchmark launches its own ranks

    @classmethod
    def from_argv(cls, words: Sequence[str]) -> Self:
        """Parse the command-line arguments, exiting if they are invalid."""
        parser = Parser(
            "startup",
            DESCRIPTION,
            example="-n 2,4 -i 3",
            iterations=cls.iterations,
            warm_up=cls.warm_up,
        )
        parser.add_argument(
            "-n",
            dest="sizes",
            type=_sizes,
            metavar="N,...",
            default=cls.sizes,
            help=f"numbers of ranks (default: {','.join(map(str, cls.sizes))})",
        )
        return cls(**vars(parser.parse_args(words)), words=tuple(words))


def _sizes(text: str) -> tuple[int, ...]:
    return tuple(rank_counts(text))


@dataclass(frozen=True)
class Found:
    """Measurements for one number of ranks.

    Attributes
    ----------
    libraries : list of float
        Seconds for the baseline ranks to launch, import the libraries and exit.
    phases : list of dict
        Seconds spent in each of `PHASES`, per trial.
    """

    libraries: list[float]
    phases: list[dict[str, float]]

    @property
    def trials(self) -> list[float]:
        """Total duration of each trial, in seconds."""
        return [sum(phases.values()) for phases in self.phases]

    @property
    def ratio(self) -> float:
        """Ratio of the median trial time to the median baseline time."""
        return median(self.trials) / median(self.libraries)


def startup(_: None, options: StartupOptions) -> None:
    """Alternate import-only launches and one-step trials; print the results.

    Raises
    ------
    LaunchError
        If ranks cannot be started, or a trial fails.
    """
    facts = {
        "Trial": "one step of AllReduce-SGD, quadratic, 10 parameters; no report",
        "Libraries": f"{LIBRARIES}, on the same number of ranks, alternating with "
        "the trials",
        "Cores": f"{len(os.sched_getaffinity(0))}",
        "Iterations": f"{options.iterations}, warm-up {options.warm_up}",
    }
    printing.print_lines(heading("startup: launch and shutdown time", facts))
    found = {size: _measure(size, options) for size in options.sizes}
    printing.print_lines(report(found, options))


def _measure(size: int, options: StartupOptions) -> Found:
    trials = tuple(_trial(size, k) for k in range(options.warm_up + options.iterations))
    with environment.scratch_folder() as folder:
        timer = _Timer(size, folder)
        study = Study("startup", folder, trials)
        runner.run_study(study, timer.machine, folder, timer)
    return timer.found(options.warm_up)


class _Timer:
    """`StudyDisplay` that times each trial, and the import-only baseline before it.

    Parameters
    ----------
    size : int
        Number of ranks.
    folder : Path
        Folder for the file in which trials record the end time of each phase.
    """

    def __init__(self, size: int, folder: Path) -> None:
        self._file = folder / "milestones"
        self.machine = Machine(env={milestones.FILE_VARIABLE: str(self._file)})
        starter = launch.launcher_command(size, self.machine, sys.executable)
        self._words = [*starter, sys.executable, "-m", "mpi4py", "-c", LIBRARIES]
        self._variables = launch.launcher_environment(
            size, self.machine, sys.executable
        )
        self._libraries: list[float] = []
        self._trials: list[dict[str, float]] = []
        self._began = 0.0

    def starting(self, _trial: Trial, _number: int, _of: int) -> None:
        """Time the import-only baseline, then start the trial's timer."""
        self._file.unlink(missing_ok=True)
        began = time()
        done = subprocess.run(
            self._words, env=self._variables, capture_output=True, check=False
        )
        if done.returncode:
            raise LaunchError(
                f"the import-only baseline exited with status {done.returncode}:"
                f" {printable(done.stderr.decode(errors='replace')[-200:])}"
            )
        self._began = time()
        self._libraries.append(self._began - began)

    def evaluating(self, done: int, of: int) -> None:
        """Do nothing, because evaluation counts as part of the trial phase."""

    def ended(self, _trial: Trial, outcome: str) -> None:
        """Record the duration of each phase of the trial."""
        if outcome != "finished":
            raise LaunchError(f"a one-step trial failed: {outcome}")
        phases = milestones.read_durations(self._file, self._began)
        phases["ending"] = time() - self._began - sum(phases.values())
        self._trials.append(phases)

    def found(self, warm_up: int) -> Found:
        """Return the measurements, excluding the first `warm_up` trials."""
        return Found(self._libraries[warm_up:], self._trials[warm_up:])


def _trial(size: int, repeat: int) -> Trial:
    return Trial(
        ranks=size,
        repeat=repeat,
        seed=repeat,
        algorithm=AlgorithmSpec(allreduce.name),
        problem=ProblemSpec("quadratic", batch=1, settings={"dimension": 10}),
        budget=BudgetSpec(steps=1),
    )


def report(found: dict[int, Found], options: StartupOptions) -> list[str]:
    """Return the table, the figures of merit and the command, as lines."""
    rows, figures = [], []
    for size, one in found.items():
        phases = {name: median([each[name] for each in one.phases]) for name in PHASES}
        row: Row = {
            "Ranks": str(size),
            "Libraries(s)": f"{median(one.libraries):.3g}",
            "Trial(s)": f"{median(one.trials):.3g}",
            "Ratio": f"{one.ratio:.2f}",
            **{name: f"{seconds:.3g}" for name, seconds in phases.items()},
        }
        row |= spread("Trial", one.trials, options.percentiles, full=options.full)
        rows.append(row)
        figures.append(fom(f"startup_ratio_{size}", one.ratio, "1"))
        figures.append(fom(f"startup_merging_{size}", phases["merging"], "s"))
    return [*table(rows), *figures, command("startup", options.words)]
