"""The estimated durations of a plan's batches."""

from collections.abc import Hashable, Sequence
from typing import NamedTuple

from msgspec import structs

from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import plan
from dsgd_bench.study.estimates import durations
from dsgd_bench.study.estimates.durations import Duration
from dsgd_bench.study.ranks.series import identify_series
from dsgd_bench.sweep.stages import Batch, Purpose
from dsgd_bench.trial import gradient_time

ASSUMED_SECONDS = 0.1
"""The gradient time if planning cannot measure it, as on a login node."""


class TimedRun(NamedTuple):
    """A run on MPI with its estimated duration."""

    purpose: Purpose
    trial: Trial
    duration: Duration


class RunCosts:
    """The costs of a study's runs, whose gradients all have a time."""

    def __init__(self, study: Study, machine: Machine) -> None:
        self.machine = machine
        self._seed = study.trials[0].seed - study.trials[0].repeat
        # A condition's table may have its own gradient time.
        self._plain = min(study.trials, key=lambda trial: bool(trial.cell.table))
        self._costs: dict[str, plan.TrialCost] = {}

    def find_gradient_seconds(self) -> float | None:
        """Return the given or the timed seconds of a gradient; None if unknown."""
        return _find_seconds(self._plain, self.machine)

    def estimate(self, trial: Trial) -> plan.TrialCost:
        """Return the cost of a trial on the study's first seed."""
        # Another seed would build the problem again, and cost the same.
        trial = structs.replace(trial, seed=self._seed, repeat=0)
        key = trial.to_json()
        if key not in self._costs:
            if trial.compute.mode == "measured":
                seconds = _find_seconds(trial, self.machine)
                seconds = seconds or self._estimate_work(trial).gradient
                trial = durations.with_gradient_seconds(trial, seconds)
            self._costs[key] = plan.estimate_cost(trial, machine=self.machine)
        return self._costs[key]

    def _estimate_work(self, trial: Trial) -> durations.Work:
        trial = structs.replace(trial, seed=self._seed, repeat=0)
        if not (seconds := _find_seconds(trial, self.machine)):
            plain = self.find_gradient_seconds() or ASSUMED_SECONDS
            seconds = plain * trial.rank_batch / self._plain.rank_batch
            if self._plain.compute.mode != "measured":  # its pilot does not wait
                trial = durations.with_gradient_seconds(trial, seconds)
        return durations.estimate_work(trial, self.machine, seconds)

    def time_on_mpi(self, batches: Sequence[Batch]) -> list[TimedRun]:
        """Return the runs of some batches; the first of each series has its launch."""
        runs = []
        launched: set[Hashable] = set()
        for batch in batches:
            is_planned = batch.purpose is not Purpose.ANSWER
            for trial in batch.trials:
                series = identify_series(trial, self.machine, is_planned=is_planned)
                cost, work = self.estimate(trial), self._estimate_work(trial)
                duration = durations.split_trial(
                    cost, work, self.machine, shares_ranks=series in launched
                )
                runs.append(TimedRun(batch.purpose, trial, duration))
                if series is not None:
                    launched.add(series)
        return runs

    def time_simulation(self, batches: Sequence[Batch], processes: int) -> float | None:
        """Return the seconds in which some processes simulate the batches, if known."""
        total = 0.0
        for batch in batches:
            trials = [self.estimate(x).trial for x in batch.trials if not x.benchmark]
            estimates = durations.estimate_trials(trials, self.machine)
            if None in estimates:
                return None
            total += sum(filter(None, estimates)) / min(processes, len(batch.trials))
        return total


def _find_seconds(trial: Trial, machine: Machine) -> float | None:
    if seconds := gradient_time.mean_seconds(trial.compute):
        return seconds / trial.compute.accumulation
    return durations.estimate_gradient(trial, machine)
