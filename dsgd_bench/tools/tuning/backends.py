"""Execution of search runs: short trials that yield one `RunResult` and no trace."""

import math
import shutil
import statistics
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar

import numpy as np
from msgspec import structs
from numpy.typing import NDArray

from dsgd_bench import problems
from dsgd_bench.analysis.mechanism import phase_after
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import LaunchError, StoppedError
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.target_margins import average_margins
from dsgd_bench.spec.trial import ComputeSpec, Study, Trial
from dsgd_bench.spec.tuning import Backend
from dsgd_bench.study import runner, simulation
from dsgd_bench.study.process_pool import SilentDisplay
from dsgd_bench.study.ranks import stopping
from dsgd_bench.tools.tuning.search import RunResult
from dsgd_bench.trace import Trace, merging, open_trace, time_to_target
from dsgd_bench.trace.variables import VALIDATION_VARIABLES

VARIABLES = (
    "loss_of_mean",
    "accuracy_of_mean",
    "copy_steps",
    "serves",
    *VALIDATION_VARIABLES,
)
"""The trace variables that `_result` reads."""

TIMED_GRADIENTS = 9
"""Number of gradients whose median time `gradient_seconds` returns."""


@dataclass(frozen=True)
class SimulatorBackend:
    """Runs in the simulator, which end at the target, on divergence or at a limit."""

    name: ClassVar[Backend] = "simulator"

    def run(self, trial: Trial, limit: float) -> RunResult:
        """Train for at most `limit` virtual seconds."""
        measure = structs.replace(trial.measure, stop_at_target=True, evaluate_every=0)
        trial = structs.replace(trial, measure=measure)
        shards = simulation.simulate_search_run(trial, limit)
        variables = merging.assemble(shards)
        with np.errstate(all="ignore"):  # divergence is a valid result
            target = time_to_target.compute(variables, trial)
        return _result(trial, variables, target, shards[0].metadata["epoch_samples"])


@dataclass(frozen=True)
class MpiBackend:
    """Runs on MPI ranks. Evaluation comes afterwards, so only a limit ends them early.

    Attributes
    ----------
    machine : Machine
        Defines how the ranks are launched.
    folder : Path
        Holds the trace of the current run, which is deleted once it has been read.
    """

    machine: Machine
    folder: Path
    name: ClassVar[Backend] = "mpi"

    def run(self, trial: Trial, limit: float) -> RunResult:
        """Train for at most `limit` seconds.

        Raises
        ------
        LaunchError
            If the run fails or is stopped.
        """
        if limit < (trial.budget.seconds or math.inf):
            budget = structs.replace(trial.budget, seconds=max(limit, 1e-3))
            trial = structs.replace(trial, budget=budget)
        measure = structs.replace(
            trial.measure, stop_at_target=False, save_models=False
        )
        trial = structs.replace(trial, measure=measure)
        with self.launch(trial) as trace:
            variables = {name: trace[name] for name in VARIABLES}
            return _result(trial, variables, trace.time_to_target, trace.epoch_samples)

    @contextmanager
    def launch(self, trial: Trial) -> Iterator[Trace]:
        """Run a trial on MPI and yield its trace, which is deleted after the block.

        Raises
        ------
        LaunchError
            If the run fails or is stopped.
        """
        study = Study("run", self.folder, (trial,))
        outcome = runner.run_study(study, self.machine, self.folder, SilentDisplay())
        if outcome.failed:
            reason = outcome.failed[0][1]
            raise LaunchError(f"a run of the search did not finish: {reason}")
        if outcome.locked:
            raise StoppedError(
                f"another process is running the same search in {self.folder}: "
                "repeat the command when it has ended"
            )
        if not outcome.finished and not outcome.skipped:
            raise StoppedError(
                f"the search was stopped because {stopping.describe_cause()}, and its "
                f"finished runs are kept: {stopping.describe_remedy()}"
            )
        folder = TrialFolder(outcome.folder / trial_id(trial))
        yield open_trace(folder.trace)
        shutil.rmtree(folder.path)


def _result(
    trial: Trial,
    variables: Mapping[str, NDArray[Any]],
    target: time_to_target.TimeToTarget | None,
    epoch_samples: int,
) -> RunResult:
    """Summarize a run; without a target, its gap is the lowest loss."""
    # The first crossing would favor noise.
    crossing = (target and target.sustained) or time_to_target.TimeToTarget()
    seconds = crossing.seconds
    losses = gaps = variables["loss_of_mean"]
    if trial.measure.has_target:
        gaps = average_margins(trial.measure, variables)
    finite = gaps[np.isfinite(gaps)]
    diverged = seconds is None and not np.isfinite(losses[-1])
    gap = float(finite.min()) if finite.size and not diverged else None
    steps = variables["copy_steps"][variables["serves"] == 0, -1]
    phase = None
    if crossing.samples:
        fastest = crossing.samples / trial.step_batch * steps.max() / steps.sum()
        phase = phase_after(trial, round(fastest), epoch_samples)
    key = phase.key if phase else ""
    return RunResult(seconds, gap, bool(diverged), int(steps.sum()), key)


def gradient_seconds(trial: Trial) -> float:
    """Measure the time of one gradient of a trial on this CPU, to 3 digits."""
    problem = problems.make_for(trial)
    x = problem.initial()
    gradient = np.zeros_like(x)
    indices = np.arange(trial.rank_batch) % problem.samples
    times = []
    for _ in range(TIMED_GRADIENTS):
        started = time.perf_counter()
        problem.gradient(x, indices, gradient)
        times.append(time.perf_counter() - started)
    return float(f"{statistics.median(times):.3g}")


def emulated(trial: Trial, seconds: float) -> Trial:
    """Return a trial with a constant gradient time in place of the measured one."""
    return structs.replace(trial, compute=ComputeSpec("emulated", seconds))
