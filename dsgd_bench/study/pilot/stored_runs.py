"""The pilot's runs as stored trials, in the folder ``_pilot`` of the study's results.

The pilot is a function of these trials' loss curves. After a stop, it therefore asks
for the same trials again, skips the finished ones, and resumes from checkpoints.
"""

import math
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from dsgd_bench.analysis.display_names import name_kind
from dsgd_bench.errors import ConfigError, DsgdError, StoppedError
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import plan, runner, simulation
from dsgd_bench.study.outcomes import StudyOutcome
from dsgd_bench.study.pilot.rate_search import read_curve
from dsgd_bench.study.process_pool import SilentDisplay
from dsgd_bench.study.ranks import stopping
from dsgd_bench.study.reuse import review
from dsgd_bench.study.reuse.rule import Venue
from dsgd_bench.study.stacked.curves import Curve
from dsgd_bench.trace.trials import PILOT_RUNS, TrialLocator

LOCKED_SECONDS = 1.0
"""Time between looks at a run that another job is running."""


class FailedRunError(ConfigError):
    """A run of the pilot has failed."""


class RunsDueError(DsgdError):
    """The pilot needs `runs` on MPI, which its caller must run in `folder`."""

    def __init__(self, runs: Study, folder: Path) -> None:
        super().__init__(runs, folder)
        self.runs, self.folder = runs, folder


@dataclass(frozen=True)
class RunStore:
    """The stored runs of a study's pilot.

    Attributes
    ----------
    folder : Path
        The study's results folder.
    ranks : int
        The most MPI ranks of a run; 0 if the runs are simulated.
    machine : Machine
        Launches the ranks.
    launched_ranks : float
        The most ranks that this process launches; a larger run raises `RunsDueError`.
    announce : callable
        Receives a line before each round of runs.
    check_first : callable, optional
        Receives the trace of the pilot's first run, which then has its own round.
    """

    folder: Path
    ranks: int
    machine: Machine
    launched_ranks: float
    announce: Callable[[str], None]
    check_first: Callable[[Path], None] | None = None

    def train(self, trials: Sequence[Trial], samples: int) -> list[Curve]:
        """Return the curves of trials on so many samples, after running the open ones.

        Raises
        ------
        FailedRunError, StoppedError, RunsDueError
            If a run has failed, was stopped, or is left to the caller.
        """
        places = TrialLocator(self.folder / PILOT_RUNS)
        is_remote = bool(self.ranks) and self.launched_ranks < math.inf
        venue = Venue(self.machine, is_remote=is_remote)
        review.review(trials, places.study_folder, venue)
        while due := [x for x in trials if not places.of(x).ready.exists()]:
            if self.check_first:
                finished = list(places.study_folder.glob("*/READY"))
                if not finished:
                    due = due[:1]
                elif len(finished) == 1:
                    self.check_first(TrialFolder(finished[0].parent).trace)
            runs, display = Study(PILOT_RUNS, self.folder, tuple(due)), SilentDisplay()
            if self.ranks and due[0].mpi_ranks > self.launched_ranks:
                raise RunsDueError(runs, self.folder)
            self.announce(describe_round(runs, self.folder))
            if self.ranks:
                outcome = runner.run_study(runs, self.machine, self.folder, display)
            else:
                outcome = simulation.simulate_study(runs, self.folder, display)
            check_outcome(outcome)
        return [read_curve(x, places.of(x).trace, samples) for x in trials]


def count_finished(folder: Path) -> int:
    """Return the number of the finished runs in a study's results folder."""
    return len(list((folder / PILOT_RUNS).glob("*/READY")))


def describe_round(runs: Study, folder: Path) -> str:
    """Return the line that announces some runs of one algorithm."""
    first, count, trial = count_finished(folder) + 1, len(runs.trials), runs.trials[0]
    numbers = f"run {first}" if count == 1 else f"runs {first} to {first + count - 1}"
    rates = dict.fromkeys(f"{other.optimizer.lr:.3g}" for other in runs.trials)
    steps = plan.estimate_cost(trial).max_steps or 0
    return (
        f"Pilot, {numbers}: {name_kind(trial.algorithm.kind)} on "
        f"{pluralize(trial.mpi_ranks, 'rank')}, up to {steps:,.0f} steps of "
        f"{trial.ranks * trial.step_batch:,} samples, lr {', '.join(rates)}"
    )


def check_outcome(outcome: StudyOutcome) -> None:
    """Raise the errors of `RunStore.train`, or wait briefly for locked runs."""
    if outcome.failed:
        trial, reason = outcome.failed[0]
        raise FailedRunError(
            f"the pilot's run in {outcome.places.of(trial)} failed: {reason}"
        )
    if outcome.stopped:
        raise StoppedError(
            f"the pilot was stopped because {stopping.describe_cause()}, and its runs "
            f"are kept: {stopping.describe_remedy()}"
        )
    if outcome.locked:
        time.sleep(LOCKED_SECONDS)
