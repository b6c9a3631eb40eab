"""The cost of a workload's sweep: pilot, probes, searches, trials and confirmation."""

import math
from collections.abc import Hashable, Iterable, Sequence
from typing import NamedTuple

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.confirmation import NEW_SEEDS
from dsgd_bench.batch.slurm import gpus
from dsgd_bench.config import read_study
from dsgd_bench.config.cells import problem_parts, resolve, throttle
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import contender_searches, durations, message_fit, plan
from dsgd_bench.study.durations import Duration
from dsgd_bench.study.pilot import calibration, duration
from dsgd_bench.study.pilot.runs import is_workload
from dsgd_bench.study.pilot.setup import PilotSetup
from dsgd_bench.study.ranks.series import identify_series
from dsgd_bench.study.reuse import rule
from dsgd_bench.trace.trials import TrialLocator

ASSUMED_SECONDS = 0.1
"""The gradient time if planning cannot measure it, as on a GPU."""


class Stage(NamedTuple):
    """Runs that follow each other: their number, seconds, and rank-seconds by phase."""

    runs: int = 0
    seconds: float = 0.0
    rank_seconds: Duration = Duration()

    @property
    def hours(self) -> float:
        """The hours of all ranks together."""
        return self.rank_seconds.total / 3600


class SweepCost(NamedTuple):
    """The stages of a sweep. The last one runs only with ``--confirm``."""

    pilot: Stage
    probes: Stage
    searches: Stage
    trials: Stage
    confirmation: Stage

    def total(self, *, confirms: bool) -> Stage:
        """Return the sum of the stages that run."""
        return add_stages(self if confirms else self[:-1])


def add_stages(stages: Iterable[Stage]) -> Stage:
    """Return the sum of some stages."""
    runs, seconds, setup, training, evaluation = 0, 0.0, 0.0, 0.0, 0.0
    for stage in stages:
        runs += stage.runs
        seconds += stage.seconds
        setup += stage.rank_seconds.setup
        training += stage.rank_seconds.training
        evaluation += stage.rank_seconds.evaluation
    return Stage(runs, seconds, Duration(setup, training, evaluation))


def is_workload_sweep(study: Study) -> bool:
    """Return whether a study is a sweep of a workload on MPI."""
    trial = study.trials[0]
    is_sweep = bool(study.tables and trial.origins)
    return is_sweep and is_workload(study) and trial.network is None


def uses_gpus(study: Study, machine: Machine) -> bool:
    """Return whether the trials compute on GPUs, or their jobs request some."""
    has_request = machine.slurm is not None and gpus.count_per_node(machine.slurm) > 0
    return has_request or any(trial.compute.device != "cpu" for trial in study.trials)


def find_gradient_seconds(study: Study) -> float | None:
    """Return the emulated or the timed seconds of a gradient; None if it is unknown."""
    trial = duration.find_plain(study)
    if trial.compute.seconds or not durations.can_time(trial):
        return trial.compute.seconds or None
    return durations.estimate_gradient(trial)


def estimate(
    study: Study, setup: PilotSetup, seconds: float, changes: Sequence[str] = ()
) -> SweepCost:
    """Return the remaining cost of a study with `changes`, at a gradient time.

    Raises
    ------
    ConfigError
        If the changes do not suit the study.
    """
    timing = _Timing(study, setup.machine or Machine(), seconds)
    study, pilot_runs = _forecast_pilot(study, setup, changes)
    simulated = [run for run in pilot_runs if run.network and durations.can_time(run)]
    if simulated:
        cpu_seconds = sum(filter(None, durations.estimate_trials(simulated)))
        pilot = _build_stage(len(simulated), Duration(training=cpu_seconds), ranks=1)
    else:
        pilot = timing.add_runs(timing.estimate_costs(pilot_runs))
    return timing.estimate_stages(_list_unsettled(study, setup))._replace(pilot=pilot)


def estimate_timed_runs(
    study: Study, machine: Machine, *, confirms: bool
) -> float | None:
    """Return the seconds of a study's trials, probes, searches and confirmation.

    Unlike `estimate_job`, this times the gradients here, and so suits a simulation. The
    seconds are None if that is impossible.
    """
    trials = [trial for trial in study.trials if trial.trains]
    further: list[Trial] = []
    if confirms or any(trial.contends for trial in trials):
        costs = _estimate_predicted_costs(trials, machine)
        further += list_search_runs(costs)
        for cost in list_leaders(costs) if confirms else ():
            further += [structs.replace(cost.trained, choice=None)] * NEW_SEEDS
    # Another seed would build the workload again, and cost the same.
    further = [structs.replace(x, seed=trials[0].seed, repeat=0) for x in further]
    estimates = durations.estimate_trials(trials, machine)
    estimates += durations.estimate_trials(further, machine)
    return None if None in estimates else sum(filter(None, estimates))


def _estimate_predicted_costs(
    trials: Sequence[Trial], machine: Machine
) -> list[plan.TrialCost]:
    firsts = [trial for trial in trials if not trial.repeat]
    firsts.sort(key=lambda trial: repr(trial.problem))
    return plan.apply_probes([plan.estimate_cost(x, machine=machine) for x in firsts])


def estimate_job(
    study: Study, trials: Sequence[Trial], machine: Machine, *, confirms: bool
) -> float | None:
    """Return the seconds of some trials with their probes, searches and confirmation.

    They are None if the gradient time is unknown.
    """
    seconds = find_gradient_seconds(study)
    if seconds is None:
        return None
    stages = _Timing(study, machine, seconds).estimate_stages(trials)
    return stages.total(confirms=confirms).seconds


class _Timing(NamedTuple):
    """The costs of runs, if a gradient of a study's plain trials takes `seconds`."""

    study: Study
    machine: Machine
    seconds: float

    def estimate_stages(self, trials: Sequence[Trial]) -> SweepCost:
        """Return the stages that follow the pilot."""
        costs, probes = self.estimate_costs(trials), []
        for cost in costs:
            spent = durations.split_probes(cost, self.machine)
            probes.append(_build_stage(cost.probes, spent, cost.trial.mpi_ranks))
        runs = list_search_runs(costs)
        # Their seeds tell this, and `estimate_costs` replaces them.
        shares_ranks = all(identify_series(run, self.machine) for run in runs)
        return SweepCost(
            Stage(),
            add_stages(probes),
            self.add_runs(self.estimate_costs(runs), shares_ranks=shares_ranks),
            self.add_runs(cost for cost in costs if not cost.is_omitted),
            self.add_runs(list_leaders(costs), NEW_SEEDS),
        )

    def estimate_costs(self, trials: Sequence[Trial]) -> list[plan.TrialCost]:
        batch, costs = duration.find_plain(self.study).rank_batch, []
        for trial in sorted(trials, key=lambda trial: repr(trial.problem)):
            # Another seed would build the workload again, and cost the same.
            timed = structs.replace(trial, seed=self.study.trials[0].seed)
            if not trial.compute.parameters:
                seconds = self.seconds * trial.rank_batch / batch
                timed = duration.with_seconds(timed, seconds)
            costs.append(plan.estimate_cost(timed, machine=self.machine))
        return plan.apply_probes(costs)

    def add_runs(
        self,
        costs: Iterable[plan.TrialCost],
        repeats: int = 1,
        *,
        shares_ranks: bool = False,
    ) -> Stage:
        stages = []
        for cost in costs:
            spent = durations.split_trial(cost, self.machine, shares_ranks=shares_ranks)
            stages += [_build_stage(1, spent, cost.trial.mpi_ranks)] * repeats
        return add_stages(stages)


def _forecast_pilot(
    study: Study, setup: PilotSetup, changes: Sequence[str]
) -> tuple[Study, list[Trial]]:
    """Return a study with `changes` and its pilot's likely choices, and those runs."""
    sizes = {trial.mpi_ranks for trial in study.trials}
    tables = {key: x for key, x in study.tables.items() if key != resolve.PILOT}
    study = read_study(structs.replace(study, tables=tables), changes)
    study = message_fit.fit_to_model(study)
    runs: list[Trial] = []
    for index, part in problem_parts.list_unpiloted(study).items():
        forecast = duration.forecast(part, setup)
        study = calibration.apply_record(study, forecast.chosen, index)
        runs += forecast.runs
    study = throttle.with_throttle(study, setup.machine or Machine(), ())
    trials = tuple(trial for trial in study.trials if trial.mpi_ranks in sizes)
    return structs.replace(study, trials=trials), runs


def _list_unsettled(study: Study, setup: PilotSetup) -> Sequence[Trial]:
    folder = setup.results / study.name
    if not folder.is_dir():
        return study.trials
    places = TrialLocator(folder)
    venue = rule.Venue(setup.machine or Machine(), is_remote=True)
    unsettled = []
    for trial in study.trials:
        place = places.of(trial)
        if not place.is_settled or rule.find_change(trial, place, venue):
            unsettled.append(trial)
    return unsettled


def _build_stage(runs: int, spent: Duration, ranks: int) -> Stage:
    return Stage(runs, spent.total, Duration(*(ranks * phase for phase in spent)))


def list_search_runs(costs: Sequence[plan.TrialCost]) -> list[Trial]:
    """Return the typical runs of the searches of the trials that will contend."""
    contenders = {}
    for index, cost in enumerate(costs):
        if cost.trial.contends and not cost.is_omitted:
            contenders[index] = cost.trained, cost.relative_time
    return contender_searches.list_typical_runs(contenders)


def list_leaders(costs: Sequence[plan.TrialCost]) -> list[plan.TrialCost]:
    """Return the trials that ``--confirm`` may repeat: each condition's likely pair."""
    largest = max((cost.trial.mpi_ranks for cost in costs), default=0)
    conditions: dict[Hashable, dict[bool, list[plan.TrialCost]]] = {}
    for cost in costs:
        trial, facts = cost.trial, ALGORITHMS[cost.trial.algorithm.kind]
        if trial.mpi_ranks == largest and not (facts.control or cost.is_omitted):
            key = trial.cell.problem, trial.slowdown, trial.compute.parameters
            sides = conditions.setdefault(key, {})
            sides.setdefault(facts.is_all_reduce, []).append(cost)
    leaders = []
    for sides in conditions.values():
        if len(sides) == 2:
            leaders += [min(side, key=_predict_order) for side in sides.values()]
    return leaders


def _predict_order(cost: plan.TrialCost) -> tuple[float, float]:
    """Sort by the predicted time to the target, or else by the time of the budget."""
    return cost.relative_time or math.inf, (cost.seconds or 0.0) - cost.probe_seconds
