"""The number and the expected duration of the trials that a run has yet to execute."""

import time
from collections.abc import Hashable, Iterable, Sequence

from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.standard.benchmark_forms import (
    form_of,
    identify_choice,
    identify_job,
    is_pilot,
)
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.standard import rounds

SIMULATED_SETUP_SECONDS, SIMULATED_STEP_SECONDS = 0.2, 1e-3
"""Rough CPU time of a benchmark's simulated trial, and of each step of each rank."""

SETTLING_FRACTION = 0.1
"""Fraction of the training trials over which their pace replaces the estimate. The
first ones also pay for the start of the ranks and the preflight."""


class Countdown:
    """The trials that will run.

    Outside its pilot, a benchmark runs one form of each row, so the trials of rival
    forms count as one even before the pilot has chosen.

    Attributes
    ----------
    done : int
        Number of trials that have run.
    is_timed : bool
        Whether their duration can be estimated yet.
    has_rechecks : bool
        Whether some were omitted earlier, and run only if they fit now.
    models : list of str
        Names of a benchmark's models, which a reused trial may not carry itself.
    processes : int
        Number of trials that can run at a time.
    machine : Machine
        The machine that runs them, whose links enter their estimates.
    purpose : (str, str) or None
        The aim of trials that only prepare a study, and the noun for one of them.
    """

    def __init__(self) -> None:
        self.done, self.is_timed, self.has_rechecks = 0, False, False
        self.processes, self.machine = 1, Machine()
        self.purpose: tuple[str, str] | None = None
        self.models: list[str] = []
        self._left: dict[Hashable, tuple[Trial, float]] = {}
        self._training_seconds: dict[str, float] = {}
        self._settling_trials = 0.0
        self._confirmation_seconds = self._done_seconds = 0.0
        self._began = time.monotonic()

    def __contains__(self, trial: Trial) -> bool:
        return _identify_turn(trial) in self._left

    @property
    def left(self) -> list[Trial]:
        """The trials that have yet to end."""
        return [trial for trial, _ in self._left.values()]

    @property
    def total(self) -> int:
        """Number of trials that have run, or are known to follow."""
        return self.done + len(self._left)

    @property
    def seconds_left(self) -> float:
        """Planned time of the remaining trials, corrected by the pace so far."""
        planned = [seconds for _, seconds in self._left.values()]
        shared = max([sum(planned) / self.processes, *planned])
        return self._pace * (shared + self._confirmation_seconds)

    @property
    def _pace(self) -> float:
        """Ratio of the actual to the planned time of the finished trials."""
        if not self._done_seconds or self.done < self.processes:
            return 1.0
        pace = (time.monotonic() - self._began) * self.processes / self._done_seconds
        if self.done < self._settling_trials:
            return 1.0 + (pace - 1.0) * self.done / self._settling_trials
        return pace

    def predict_seconds(self, trial: Trial) -> float:
        """Return the expected duration of a trial that starts now; 0 if unknown."""
        if not self.is_timed or trial not in self:
            return 0.0
        return self._pace * self._left[_identify_turn(trial)][1]

    def expect(self, trials: Iterable[Trial], settled: Sequence[Trial] = ()) -> None:
        """Add `trials`, except those whose rival is among the `settled` ones."""
        taken = set(map(_identify_turn, settled))
        for trial in trials:
            self.is_timed |= trial.benchmark is not None
            if (turn := _identify_turn(trial)) not in taken:
                self._left.setdefault(turn, (trial, self._plan_seconds(trial)))

        # A resumed job also confirms the conditions whose trials have finished.
        durations = list(self._left.values())
        open_jobs = {identify_job(x) for x in self.left if rounds.may_be_confirmed(x)}
        for trial in settled if open_jobs else ():
            if identify_job(trial) in open_jobs:
                durations.append((trial, _estimate_seconds(trial)))
        self._confirmation_seconds = rounds.estimate_seconds(durations)

    def estimate_training(self) -> None:
        """Estimate the trials that train, which takes a gradient of each problem.

        If any is unknown, all count equally, and the first to finish sets the pace.
        """
        from dsgd_bench.study.estimates import durations  # only a display needs it

        trials = [trial for trial in self.left if trial.benchmark is None]
        if not trials:
            return
        estimates = durations.estimate_trials(trials, self.machine)
        self.is_timed = None not in estimates
        if self.is_timed:
            self._settling_trials = SETTLING_FRACTION * len(trials)
        for trial, estimate in zip(trials, estimates, strict=True):
            seconds = estimate if estimate and self.is_timed else 1.0
            self._training_seconds[trial_id(trial)] = seconds
            self._left[_identify_turn(trial)] = trial, seconds
        self._began = time.monotonic()

    def locate(self, trial: Trial) -> tuple[int, int]:
        """Return the number of a trial that starts now, and the total with it."""
        return self.done + 1, self.total + (trial not in self)

    def complete(self, trial: Trial, *, has_finished: bool) -> None:
        """Count a trial that has ended; only a finished one shows the pace."""
        self.discard(trial)
        self.done += 1
        if has_finished:
            self._done_seconds += self._plan_seconds(trial)
            is_training = trial_id(trial) in self._training_seconds
            self.is_timed |= is_training and self.done >= self.processes

    def _plan_seconds(self, trial: Trial) -> float:
        return self._training_seconds.get(trial_id(trial)) or _estimate_seconds(trial)

    def discard(self, trial: Trial) -> None:
        """Stop expecting a trial."""
        self._left.pop(_identify_turn(trial), None)


def _identify_turn(trial: Trial) -> Hashable:
    """Return a key that the trials share of which a pilot chooses one."""
    if form_of(trial) is None or is_pilot(trial) or trial.compute.accumulation > 1:
        return trial_id(trial)
    return identify_choice(trial), trial.slowdown, trial.repeat


def _estimate_seconds(trial: Trial) -> float:
    """Return the wall-clock time of a benchmark's trial; 0 for any other."""
    if trial.benchmark is None:
        return 0.0
    # Other studies do not need these modules.
    from dsgd_bench.study.plan import TRIAL_OVERHEAD_SECONDS
    from dsgd_bench.study.standard.workload_timing import time_workload
    from dsgd_bench.trial.standard import scaled_limits, trial_length

    workload = time_workload(trial)
    gradient = trial.compute.seconds or workload.gradient_seconds
    step = gradient * trial.compute.accumulation
    trial = scaled_limits.scale_limits(trial, workload.model_bytes, step)
    seconds = trial.budget.seconds or (trial.budget.steps or 0) * step
    if trial.network is not None:
        least = trial_length.count_rounds(trial) if trial.is_lengthened else 0
        steps = trial.mpi_ranks * max(least, seconds / step if step else 0)
        return SIMULATED_SETUP_SECONDS + steps * SIMULATED_STEP_SECONDS
    if trial.is_lengthened:
        seconds = trial_length.longest_seconds(trial, seconds, TRIAL_OVERHEAD_SECONDS)
    else:
        seconds += TRIAL_OVERHEAD_SECONDS
    return workload.setup_seconds + seconds
