"""The trials that confirm the benchmark's derived advice.

Under each condition, the leader, all-reduce and any added algorithm run with the
changes of their plans. A measurement can change a plan or the leader, so the
runner asks again until nothing is left to confirm. On MPI, that also ends when the time
for it is used up, or if the machine is too disturbed for a reliable measurement.

All-reduce with random delays is not confirmed on MPI, because a few steps would miss
the rare long ones. An added algorithm is advised only after a trial has measured its
staleness.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from math import inf
from typing import NamedTuple

from dsgd_bench.algorithms import BALANCED, BASELINE
from dsgd_bench.analysis import run_cache
from dsgd_bench.analysis.aggregation import (
    group_runs,
    run_without_trace,
    trial_info,
)
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.standard.critical_batch import with_critical_batch
from dsgd_bench.analysis.standard.trial_kinds import confirms_advice
from dsgd_bench.config.identity import has_earlier_rule
from dsgd_bench.config.standard.benchmark_forms import BUCKETED_FORM, identify_job
from dsgd_bench.config.standard.confirming_trials import (
    UNCHANGED,
    TrialChanges,
    is_confirming,
    remove_changes,
)
from dsgd_bench.errors import TraceError
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.plugins import loader
from dsgd_bench.slowdowns.facts import slowdown_facts
from dsgd_bench.spec.benchmark import CONFIRMATION_LENGTH
from dsgd_bench.spec.trial import Trial
from dsgd_bench.tools.standard.advice.advisor import Advice, advise_on_runs
from dsgd_bench.tools.standard.advice.assumptions import Assumptions
from dsgd_bench.tools.standard.advice.grid import GridEntry
from dsgd_bench.tools.standard.advice.plan import Plan
from dsgd_bench.tools.standard.advice.rows import (
    Situation,
    find_form,
    find_situation,
    is_added,
)
from dsgd_bench.tools.standard.hours.prediction import find_target
from dsgd_bench.trace import benchmark_record, trials
from dsgd_bench.trace.trials import TrialLocator
from dsgd_bench.trial.standard.scaled_limits import scale_limits
from dsgd_bench.trial.standard.trial_length import (
    ACCUMULATING_SHARE,
    MIN_ACCUMULATED_STEPS,
    REPEATS,
)

MAX_ATTEMPTS = 2
"""Accumulations at which one form is measured, per width and condition."""

MAX_MEASURED_TRIALS = 8
"""Confirming trials per job size on MPI."""

MAX_OVERRUN = 1.3
"""Multiple of its announced duration within which a job on MPI starts confirmations."""

BALANCING_STEPS = 18
"""Steps that a trial needs to find a mild straggler before its throughput counts."""

UNTIMED_STEPS = 1
"""Steps of a confirming trial outside its time limit."""

StoredTrials = list[tuple[Trial, TrialFolder]]


class Confirmation(NamedTuple):
    """A derived entry, and a trial that would measure it."""

    situation: Situation
    entry: GridEntry
    trial: Trial


def plan_confirmations(planned: Sequence[Trial], places: TrialLocator) -> list[Trial]:
    """Return the confirming trials that the jobs of `planned` still lack.

    They follow from the results folder alone, and confirm the advice of its report.
    """
    jobs: dict[str, StoredTrials] = {
        identify_job(x): [] for x in planned if x.is_lengthened
    }
    for job in benchmark_record.read(places.study_folder).concluded:
        jobs.pop(job, None)
    kinds = {trial.algorithm.kind for trial in planned}
    for folder in trials.find(places.study_folder) if jobs else ():
        has_ended = folder.is_settled or folder.has_failed
        if has_ended and (trial := trials.read_trial(folder)):
            is_available = trial.algorithm.kind in kinds or not loader.is_pinned(
                trial.algorithm.kind
            )
            if is_available and not has_earlier_rule(trial):
                jobs.get(identify_job(trial), []).append((trial, folder))
    return [trial for stored in jobs.values() if stored for trial in _plan_job(stored)]


def _plan_job(stored: StoredTrials) -> list[Trial]:
    by_form = defaultdict(list)
    for trial, _ in sorted(stored, key=lambda pair: pair[0].repeat):
        info = trial_info(remove_changes(trial), "")
        by_form[find_situation(info, 0).condition, find_form(info).key].append(trial)
    forms = {key for _, key in by_form}
    if len(forms) == 1 and forms.pop().row != BASELINE:
        return []  # a single form without the baseline is a measurement, not advice
    advice = _advise(stored)
    wanted = []
    for situation in advice.standings:
        slowdown = advice.grid.find_trial(situation).factors["slowdown.kind"]
        for entry in advice.list_unconfirmed(situation):
            changes = Plan(entry).change_trial(slowdown)
            form = BUCKETED_FORM if changes.balances else entry.form.at_full_width()
            earlier = by_form[situation.condition, form.key]
            for trial in _create_trials(entry, changes, earlier):
                wanted.append(Confirmation(situation, entry, trial))
    if not stored[0][0].network:
        wanted = _limit_measurements(wanted, advice, stored)
    return [confirmation.trial for confirmation in wanted]


def _limit_measurements(
    wanted: Sequence[Confirmation], advice: Advice, stored: StoredTrials
) -> list[Confirmation]:
    """Return the confirmations on MPI that follow no noise, and fit the job's time.

    A form that was omitted has no other measurement, so it always gets its trial.
    """
    grid, example = advice.grid, stored[0][0]
    runs: list[RunMetrics] = []
    confirmed, spent = set(), 0.0
    for situation, entries in grid.entries.items():
        for entry in entries:
            runs += entry.all_runs
            if entry.is_confirming and entry.rate:
                confirmed.add(_identify_attempt(situation, entry))
                spent += _estimate_length(entry, example)
    planned = sum(not confirms_advice(run.trial) for run in runs)
    measured = {find_form(run.trial).at_full_width().key for run in runs}
    omitted = {(x.situation, x.form.row, x.trial.repeat) for x in grid.omitted}
    announced = planned + len(omitted) + CONFIRMATION_LENGTH * len(grid.conditions)
    available = MAX_OVERRUN * announced - planned - spent
    is_disturbed = 2 * sum(bool(run.times.disturbance) for run in runs) > len(runs)

    chosen = []
    for confirmation in wanted:
        situation, entry, trial = confirmation
        length = _estimate_length(entry, trial)
        # An added algorithm's first trial may have shown that it overlaps.
        was_confirmed = _identify_attempt(situation, entry) in confirmed
        is_repeat = was_confirmed and not is_added(entry.form)
        is_useful = not is_disturbed and length <= available
        has_run = entry.runs or entry.form.at_full_width().key in measured
        if not is_repeat and (is_useful or not has_run):
            chosen.append(confirmation)
            available -= length
    done = sum(is_confirming(trial) for trial, _ in stored)
    return chosen[: max(MAX_MEASURED_TRIALS - done, 0)]


def _identify_attempt(situation: Situation, entry: GridEntry) -> Hashable:
    """Return a key for the confirmations of which only one runs on MPI."""
    return situation, entry.row, entry.form.message_bits, entry.form.kind == BALANCED


def _advise(stored: StoredTrials) -> Advice:
    runs, omitted = [], []
    for trial, folder in stored:
        if folder.omission:
            omitted.append((trial, folder.omission))
        elif not folder.is_settled:
            runs.append(run_without_trace(trial, study="", status="crashed", reason=""))
        else:
            with suppress(TraceError):
                runs.append(run_cache.read_digest(folder.trace).metrics)
    trial, folder = stored[0]
    latest = benchmark_record.read(folder.path.parent).list_factors(trial)
    groups = group_runs(with_critical_batch(runs, latest))
    assumptions = None
    if not groups:  # an omitted trial does not store all report settings
        info = trial_info(trial, "")
        described = replace(info, factors={**info.factors, **latest})
        assumptions = Assumptions(find_target(described))
    return advise_on_runs(
        groups, is_complete=True, omitted=omitted, assumptions=assumptions
    )


def _estimate_length(entry: GridEntry, trial: Trial) -> float:
    """Return the duration of a confirming trial, in multiples of a planned trial's."""
    steps = MIN_ACCUMULATED_STEPS + UNTIMED_STEPS
    return REPEATS * max(ACCUMULATING_SHARE, steps * _find_step_share(entry, trial))


def _find_step_share(entry: GridEntry, trial: Trial) -> float:
    """Return the time of one step, relative to all repeats of a planned trial."""
    seconds = entry.global_batch / entry.rate
    gradient = trial.compute.seconds or seconds / entry.accumulation
    spec = scale_limits(trial, 0, gradient * trial.compute.accumulation).benchmark
    return seconds / spec.config_seconds if spec else inf


def _create_trials(
    entry: GridEntry, changes: TrialChanges, earlier: Sequence[Trial]
) -> Iterator[Trial]:
    """Yield the trials of an entry, given all that share its planned trials."""
    attempts = set()
    for other in map(TrialChanges.of, earlier):
        if (other.is_halved, other.balances) == (changes.is_halved, changes.balances):
            attempts.add(other)
    if changes in attempts or len(attempts - {UNCHANGED}) >= MAX_ATTEMPTS:
        return
    longest_step = ACCUMULATING_SHARE / BALANCING_STEPS if changes.balances else 1.0
    for trial in earlier:
        is_random = slowdown_facts(trial).random
        if trial.network:
            is_useful = is_random or not trial.repeat
        else:  # the few long steps of an all-reduce would miss the rare delays
            is_useful = not trial.repeat and not (is_random and entry.row == BASELINE)
            is_useful = is_useful and _find_step_share(entry, trial) <= longest_step
        if is_useful and not is_confirming(trial):
            yield changes.apply(trial)
