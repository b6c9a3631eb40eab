"""The GPU-hours of a workload's sweep: its pilot, its training and its evaluation."""

from collections.abc import Sequence
from typing import NamedTuple

from msgspec import structs

from dsgd_bench.batch.slurm import gpus
from dsgd_bench.config import read_study
from dsgd_bench.config.cells import conditions, problem_parts, resolve
from dsgd_bench.spec.forms import LargeMessagesSpec
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import durations, plan
from dsgd_bench.study.pilot import calibration, duration
from dsgd_bench.study.pilot.duration import with_seconds
from dsgd_bench.study.pilot.runs import is_workload
from dsgd_bench.study.pilot.setup import PilotSetup
from dsgd_bench.trial.scoring.evaluation_limits import PASSES_PER_GRADIENT

ASSUMED_SECONDS = 0.1
"""The gradient time on a GPU, which a login node cannot measure."""


class SweepCost(NamedTuple):
    """The hours of all ranks together, and the runs and the trials that take them."""

    pilot: float
    training: float
    evaluation: float
    pilot_runs: int
    trials: int

    @property
    def total(self) -> float:
        """The hours of all three parts."""
        return self.pilot + self.training + self.evaluation


def is_large_model(study: Study, machine: Machine) -> bool:
    """Return whether a sweep's workload uses GPUs, or exceeds ``[large_messages]``."""
    trial = study.trials[0]
    if not (trial.origins and is_workload(study)) or trial.network:
        return False
    if uses_gpus(study, machine) or all(x.compute.parameters for x in study.trials):
        return True
    options = conditions.read_options(study.tables)
    limit = options.parameters if options else LargeMessagesSpec().parameters
    return plan.build_problem(trial).dimension > limit


def uses_gpus(study: Study, machine: Machine) -> bool:
    """Return whether the trials compute on GPUs, or their jobs request some."""
    has_request = machine.slurm is not None and gpus.count_per_node(machine.slurm) > 0
    return has_request or any(trial.compute.device != "cpu" for trial in study.trials)


def find_gradient_seconds(trial: Trial) -> float | None:
    """Return the emulated or the timed seconds of a gradient; None if it is unknown."""
    if trial.compute.seconds or not durations.can_time(trial):
        return trial.compute.seconds or None
    return durations.estimate_gradient(trial)


def estimate(
    study: Study, setup: PilotSetup, seconds: float, changes: Sequence[str] = ()
) -> SweepCost:
    """Return the cost of a study with `changes`, at its sizes and a gradient time.

    Raises
    ------
    ConfigError
        If the changes do not suit the study.
    """
    sizes = {trial.mpi_ranks for trial in study.trials}
    tables = {key: x for key, x in study.tables.items() if key != resolve.PILOT}
    study = read_study(structs.replace(study, tables=tables), changes)
    runs: list[Trial] = []
    for index, part in problem_parts.list_unpiloted(study).items():
        forecast = duration.forecast(part, setup)
        study = calibration.apply_record(study, forecast.chosen, index)
        runs += forecast.runs
    trials = [trial for trial in study.trials if trial.mpi_ranks in sizes]
    batch, machine = trials[0].rank_batch, setup.machine or Machine()

    def estimate_hours(members: Sequence[Trial]) -> tuple[float, float]:
        timed = [
            x
            if x.compute.parameters
            else with_seconds(x, seconds * x.rank_batch / batch)
            for x in members
        ]
        costs = plan.estimate_costs(structs.replace(study, trials=(*timed,)), machine)
        training = sum((x.seconds or 0) * x.trial.mpi_ranks for x in costs)
        passes = sum(map(_count_evaluated, costs)) / batch / PASSES_PER_GRADIENT
        return training / 3600, passes * seconds / 3600

    pilot = sum(estimate_hours(runs))
    return SweepCost(pilot, *estimate_hours(trials), len(runs), len(trials))


def _count_evaluated(cost: plan.TrialCost) -> float:
    """Return the samples of all evaluations; a form that its probes omit has none."""
    if cost.seconds == cost.probe_seconds:
        return 0.0
    sample = cost.evaluation.sample or max(cost.samples, cost.held or 0)
    samples = min(sample, cost.samples) + min(sample, cost.held or 0)
    return samples * durations.count_evaluations(cost)
