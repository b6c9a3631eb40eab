"""Status of the trials and batch jobs of a study."""

import re
import shlex
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from dsgd_bench.algorithms import BALANCED
from dsgd_bench.analysis.selection.folder import list_withdrawn, read_missing
from dsgd_bench.batch import records, registry, states
from dsgd_bench.batch.records import JOBS_FOLDER
from dsgd_bench.config import inputs, naming
from dsgd_bench.config.identity import has_earlier_rule, trial_id, unhashed_id
from dsgd_bench.config.standard.benchmark_forms import FORMS
from dsgd_bench.errors import AccessError, LaunchError, TraceError
from dsgd_bench.io.phrases import join_names, pluralize
from dsgd_bench.io.trial_folder import (
    INTERRUPTED,
    TrialFolder,
    TrialOutcome,
    list_shards,
)
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import lock, running_commands
from dsgd_bench.study.reuse import adoption, review
from dsgd_bench.study.standard import rounds
from dsgd_bench.study.submission import failure_causes, submit
from dsgd_bench.trace import checkpoint, pending, trials, user_loop
from dsgd_bench.trace.progress import LatestEpoch
from dsgd_bench.trace.reader import open_trace, read_fabric

STATE_EXPLANATIONS = {
    "finished": "",
    "omitted": "predicted to lose, or too large for the memory or the links",
    "failed": "submit --failed resubmits only these",
    "stopped": "stopped before the job ended; run or submit continues them",
    INTERRUPTED: "run or submit resumes them from their checkpoints",
    "running": "",
    "waiting": "the running command will start them",
    "queued": "assigned to a pending or running job",
    "unreadable": (
        "the trace is damaged: remove the trial's folder, then run or submit again"
    ),
    "missing": "no result or checkpoint; run or submit starts them",
}
"""Trial state -> explanation for the user; empty if the name is self-explanatory."""

IDLE_STATES = TrialOutcome.MISSING, TrialOutcome.STOPPED, INTERRUPTED

RESTART_EXPLANATION = "run or submit starts them again"
"""Explanation for an interrupted trial without a checkpoint."""

ACCESS_EXPLANATION = "the trace may be intact; the cause is given below"
"""Explanation for an unreadable trial whose error comes from the environment."""

LOOP_EXPLANATIONS = {
    "failed": "report reads the recorded steps; start your script again for a new run",
    "unreadable": "the trace is damaged: remove the run's folder",
}
"""Explanations for runs of a user's own training loop, which no command can restart."""

UNAVAILABLE = "not available"
"""State of a job whose trials have ended, if its batch system does not answer."""

LOOP_IDLE_SECONDS = 5.0
"""Age of its shards from which a loop counts as killed. It writes twice a second."""

_FORM = re.compile(r"(?P<kind>[\w-]+).*? on \d+ ranks?[^,]*")
"""The start of a trial's description, which all its conditions and repeats share."""


@dataclass
class StatusSummary:
    """Status of a study.

    Attributes
    ----------
    trials : dict of str to (str, str)
        Trial id -> (description, one of `STATE_EXPLANATIONS`).
    reasons : dict of str to str
        Id of each failed trial -> error message.
    jobs : list of (Record, str)
        Every job that was submitted, and its state.
    notes : tuple of str
        Remarks on the jobs, such as how to check one in an unknown state.
    loops : set of str
        Ids of the runs of a user's own training loop that are not `finished`.
    access_errors : dict of str to str
        Id of each trial whose trace may be intact but cannot be read -> error message.
    epochs : dict of str to LatestEpoch
        Id of each unfinished trial that is evaluated per epoch -> its latest results.
    restarting : set of str
        Ids of the interrupted trials that have no checkpoint.
    """

    folder: Path
    trials: dict[str, tuple[str, str]] = field(default_factory=dict)
    reasons: dict[str, str] = field(default_factory=dict)
    jobs: list[tuple[records.JobRecord, str]] = field(default_factory=list)
    notes: tuple[str, ...] = ()
    loops: set[str] = field(default_factory=set)
    access_errors: dict[str, str] = field(default_factory=dict)
    epochs: dict[str, LatestEpoch] = field(default_factory=dict)
    restarting: set[str] = field(default_factory=set)

    def explanation(self, state: str) -> str:
        """Return the meaning of a state, with the advice that suits its trials."""
        general = STATE_EXPLANATIONS[state]
        for_loops = LOOP_EXPLANATIONS.get(state, general)
        special = dict.fromkeys(self.loops, for_loops)
        special |= dict.fromkeys(self.access_errors, ACCESS_EXPLANATION)
        special |= dict.fromkeys(self.restarting, RESTART_EXPLANATION)
        texts = {
            special.get(name, general)
            for name, (_, each) in self.trials.items()
            if each == state
        }
        return "\n".join(sorted(texts))

    def count_finished(self, job: int) -> int:
        """Return the trials that the job at an index of `jobs` has finished.

        A trial that was submitted again later had not finished in this job.
        """
        later = {name for record, _ in self.jobs[job + 1 :] for name in record.trials}
        own = (name for name in self.jobs[job][0].trials if name not in later)
        return sum(self.trials.get(name, ("", ""))[1] == "finished" for name in own)

    @property
    def missing(self) -> list[str]:
        """The missing trials, in one phrase for each number of ranks."""
        trials = self.trials.values()
        return pending.summarize(text for text, state in trials if state == "missing")

    @property
    def counts(self) -> dict[str, int]:
        """Number of trials in each state, omitting states with no trials."""
        counted = Counter(state for _, state in self.trials.values())
        return {state: counted[state] for state in STATE_EXPLANATIONS if counted[state]}

    @property
    def counts_by_env(self) -> dict[str, Counter[str]]:
        """Number of trials in each state, for each setting of the swept variables."""
        counts: dict[str, Counter[str]] = {}
        for description, state in self.trials.values():
            if setting := description.partition(naming.ENV_SEPARATOR)[2]:
                counts.setdefault(setting, Counter())[state] += 1
        return dict(sorted(counts.items()))


def read_status(folder: Path, study: Study | None = None) -> StatusSummary:
    """Return the status of the study whose results are in `folder`.

    Parameters
    ----------
    study : Study, optional
        Selects the trials; by default all that were requested or have a folder,
        except those with earlier settings that nothing will continue.

    Raises
    ------
    TraceError
        If the folder has no trials and no jobs.
    LaunchError
        If a trial has not ended, and the batch system does not give its jobs' states.
    """
    job_records = records.read_records(folder / JOBS_FOLDER)
    try:
        job_states = registry.query_states(job_records)
    except LaunchError:
        if not _have_all_ended(folder, job_records):
            raise
        job_states = dict.fromkeys(job_records, UNAVAILABLE)
    index = (
        _index_study_trials(folder, study)
        if study is not None
        else _index_stored_trials(folder, job_records)
    )
    stage_runs = _count_stage_runs(folder)
    has_stages = stage_runs or any(failure_causes.describe_failed_stages(folder))
    if not (index or job_records or has_stages):
        below = trials.find(folder)
        example = below[0].path.parent if below else "results/smoke"
        fault = "is above the studies" if below else "contains no trials and no jobs"
        raise TraceError(
            f"{folder} {fault}: give one study's results folder, such as {example}, "
            "or a study file with --results"
        )
    status = StatusSummary(
        folder, jobs=[(job_records[path], job_states[path]) for path in job_records]
    )
    status.notes = submit.unknown_state_notes(job_records, job_states)
    states_by_trial = _collect_job_states(job_records, job_states, index)
    for name, (description, trial_folder) in index.items():
        jobs = states_by_trial[name] | states_by_trial[trial_folder.name]
        _add_trial(status, name, description, trial_folder, jobs)
    _mark_waiting(status)
    if study is None:
        _leave_out_withdrawn(status)
    elif "missing" in status.counts:
        _mention_other_trials(status, index, _index_stored_trials(folder, job_records))
    has_plan_job = job_records and not list(job_records.values())[-1].trials
    is_open = stage_runs or set(status.counts) != {"finished"}
    if (has_plan_job and is_open) or (stage_runs and not index):
        status.notes += (_describe_plan_progress(status, stage_runs),)
    status.notes += tuple(_explain_job_states(status))
    status.notes += tuple(_explain_failures(status, list(job_records)))
    status.notes += tuple(_describe_pilot_progress(status, index))
    if not any(states.is_active(state) for _, state in status.jobs):
        _add_due_confirmations(status, index)
    return status


def _collect_job_states(
    job_records: dict[Path, records.JobRecord],
    job_states: dict[Path, str],
    index: "TrialIndex",
) -> defaultdict[str, set[str]]:
    """Return the states of each trial's jobs.

    The record of a plan's job lists no trials, so it has the others of its size.
    """
    states_by_trial: defaultdict[str, set[str]] = defaultdict(set)
    for path, record in job_records.items():
        for name in record.trials:
            states_by_trial[name].add(job_states[path])
    unlisted = index.keys() - states_by_trial.keys()
    for path, record in job_records.items():
        if states.is_active(job_states[path]) and not record.trials:
            for name in unlisted:
                if pending.read_ranks(index[name][0]) == record.ranks:
                    states_by_trial[name].add(job_states[path])
    return states_by_trial


def _count_stage_runs(folder: Path) -> list[str]:
    """Return the finished runs of each stage of a plan, such as "9 pilot runs"."""
    counts = []
    for name in trials.PILOT_RUNS, trials.PROBES, trials.SEARCHES:
        if count := sum(x.ready.exists() for x in trials.find(folder / name)):
            counts.append(pluralize(count, review.NOUNS[name]))
    return counts


def _describe_plan_progress(status: StatusSummary, counts: list[str]) -> str:
    """Return a note on the runs with which a plan chooses its trials."""
    note = f"finished to choose the trials: {join_names(counts or ['no runs'])}"
    if not status.jobs:
        return f"{note}; if the command has stopped, repeat it to continue"
    if any(states.is_active(state) for _, state in status.jobs):
        return f"{note}; a job's trials are listed once it has chosen them"
    return f"{note}; if a size has no answer, read its job's log and submit again"


def _mark_waiting(status: StatusSummary) -> None:
    """Give the idle trials of the running commands the state ``waiting``."""
    for name in running_commands.list_trials(status.folder) & status.trials.keys():
        description, state = status.trials[name]
        if state in IDLE_STATES:
            status.trials[name] = description, "waiting"
            status.restarting.discard(name)


def _leave_out_withdrawn(status: StatusSummary) -> None:
    """Remove the idle trials that the latest command would not run, and count them."""
    withdrawn = list_withdrawn(status.folder) & status.trials.keys()
    idle = {name for name in withdrawn if status.trials[name][1] in IDLE_STATES}
    for name in idle:
        del status.trials[name]
        status.epochs.pop(name, None)
    if counted := Counter(status.trials[name][1] for name in withdrawn - idle):
        counts = ", ".join(f"{n} {state}" for state, n in sorted(counted.items()))
        status.notes += (f"counted above, but with earlier settings: {counts}",)
    if idle:
        count = pluralize(len(idle), "unfinished trial")
        status.notes += (f"not counted: {count} with earlier settings",)


def _mention_other_trials(
    status: StatusSummary, shown: "TrialIndex", stored: "TrialIndex"
) -> None:
    """Add a note if the folder was filled with other options than those of `status`."""
    places = {folder for _, folder in shown.values()}
    if any(folder not in places for _, folder in stored.values()):
        status.notes += (
            "the folder has trials with other options or settings; to see them, run: "
            f"dsgd-bench status {shlex.quote(str(status.folder))}",
        )


def _explain_job_states(status: StatusSummary) -> Iterator[str]:
    """Yield the reason for each job that is pending, or has left trials unfinished."""
    last_job: dict[str, records.JobRecord] = {}
    for record, _ in status.jobs:
        last_job |= dict.fromkeys(record.trials, record)
    for name, (_, state) in status.trials.items():
        if state in ("finished", "omitted"):
            last_job.pop(name, None)

    for record, state in status.jobs:
        has_open_trials = any(last_job.get(name) is record for name in record.trials)
        has_open_trials |= not record.trials and record is status.jobs[-1][0]
        if state == states.PENDING or (has_open_trials and state != UNAVAILABLE):
            system = registry.SYSTEMS[record.system]
            if reason := system.explain_state(record, state):
                yield f"job {record.job} ({state}): {reason}"


def _explain_failures(
    status: StatusSummary, job_folders: Sequence[Path]
) -> Iterator[str]:
    """Yield why runs of a plan have failed, or else jobs without a failed trial."""
    failed_stages = list(failure_causes.describe_failed_stages(status.folder))
    yield from failed_stages
    if failed_stages or status.reasons:
        return
    finished_sizes = {
        pending.read_ranks(description)
        for description, state in status.trials.values()
        if state == "finished"
    }
    latest = {(x.ranks, x.nodes): k for k, (x, _) in enumerate(status.jobs)}
    for index in latest.values():
        record, state = status.jobs[index]
        has_nothing = record.ranks not in finished_sizes
        is_open = has_nothing or status.count_finished(index) < len(record.trials)
        has_failed = state == "failed" or (state == states.GONE and has_nothing)
        if not (is_open and has_failed):
            continue
        if error := failure_causes.read_last_error(job_folders[index]):
            yield f"job {record.job} ({state}): {error}"


def _add_due_confirmations(status: StatusSummary, index: "TrialIndex") -> None:
    """Add a note if a benchmark lacks nothing but its next confirming trials."""
    if not status.counts.keys() <= {"finished", "omitted", "failed"}:
        return
    stored = filter(None, (trials.read_trial(folder) for _, folder in index.values()))
    if due := rounds.find_due([*stored], trials.TrialLocator(status.folder)):
        status.notes += (
            f"trials that have yet to confirm the advice: {len(due)}; the same run, "
            "simulate or submit command starts them",
        )


def _describe_pilot_progress(
    status: StatusSummary, index: "TrialIndex"
) -> Iterator[str]:
    """Yield the true length of each active job of a benchmark that has pilots.

    A weaker form's trials stay queued to the end, in case the stronger form fails.
    """
    for record, state in status.jobs:
        own = [index[name] for name in record.trials if name in index]
        started = filter(None, (trials.read_trial(folder) for _, folder in own))
        if states.is_active(state) and (first := next(started, None)):
            count = _count_weaker_trials(text for text, _ in own)
            if first.marks_gradients and count:
                yield (
                    f"job {record.job or record.name} is complete with about "
                    f"{len(own) - count} finished trials, and omits {count} of weaker "
                    "forms at its end"
                )


def _count_weaker_trials(descriptions: Iterable[str]) -> int:
    """Return how many of the described trials a benchmark's pilots will omit."""
    rows = {form.kind: form.row for form in FORMS if form.kind != BALANCED}
    by_row: dict[str, Counter[str]] = defaultdict(Counter)
    for match in filter(None, map(_FORM.match, descriptions)):
        if match["kind"] in rows:
            by_row[rows[match["kind"]]][match[0]] += 1
    weaker = (sorted(counts.values())[:-1] for counts in by_row.values())
    return sum(count - 1 for counts in weaker for count in counts)


def _have_all_ended(folder: Path, job_records: dict[Path, records.JobRecord]) -> bool:
    """Return whether the jobs have no trial with the latest settings left to run."""
    ended = TrialOutcome.FINISHED, TrialOutcome.OMITTED
    places = _index_stored_trials(folder, job_records)
    submitted = {name for record in job_records.values() for name in record.trials}
    submitted -= list_withdrawn(folder)
    return all(x in places and places[x][1].outcome in ended for x in submitted)


def _add_trial(
    status: StatusSummary,
    name: str,
    description: str,
    folder: TrialFolder,
    jobs: set[str],
) -> None:
    state = _trial_state(folder, jobs)
    if state in (TrialOutcome.STOPPED, INTERRUPTED):
        trial = trials.read_trial(folder)
        if trial is not None and has_earlier_rule(trial):
            status.notes += (
                f"{folder.path} was stopped under a rule that has changed since, and "
                "is not counted: the study starts that trial anew",
            )
            return
    if state != TrialOutcome.FINISHED and user_loop.is_user_loop(folder):
        status.loops.add(name)
        if state in (TrialOutcome.MISSING, INTERRUPTED):  # no process outlives a loop
            state = "running" if _has_fresh_shard(folder) else "failed"
    status.trials[name] = (description, state)
    if state != TrialOutcome.FINISHED and (latest := LatestEpoch.read(folder.path)):
        status.epochs[name] = latest
    if state == TrialOutcome.UNREADABLE and (error := _access_error(folder)):
        status.access_errors[name] = error
    if state == INTERRUPTED and not checkpoint.find(folder.path):
        status.restarting.add(name)
    if state == "failed":
        status.reasons[name] = (folder.reason or user_loop.NOT_ENDED).splitlines()[0]
        if checkpoint.find(folder.path):
            status.reasons[name] += "; its next run resumes from its checkpoint"


def _access_error(folder: TrialFolder) -> str:
    """Return the error of reading a trace if the environment caused it, else ""."""
    try:
        open_trace(folder.trace)
    except TraceError as error:
        return str(error) if isinstance(error, AccessError) else ""
    return f"{folder.trace} could not be read a moment ago: try again"


TrialIndex = dict[str, tuple[str, TrialFolder]]
"""Trial id -> its description and its folder."""


def _index_study_trials(folder: Path, study: Study) -> TrialIndex:
    """Return the trials of a study."""
    places = trials.TrialLocator(folder)
    matched = adoption.match(study, folder).trials
    matched += tuple(rounds.find_started(matched, places))
    return {
        trial_id(trial): (naming.describe_trial(trial), places.of(trial))
        for trial in _with_removed_inputs(matched, folder)
    }


def _with_removed_inputs(selected: Sequence[Trial], folder: Path) -> Sequence[Trial]:
    """Replace trials whose input files are gone by the stored ones that read them."""
    if not any(any(inputs.candidate_paths(trial)) for trial in selected):
        return selected
    stored = {
        unhashed_id(trial): trial
        for trial in trials.read_trials(folder)
        if any(inputs.resolve(file.path, trial) is None for file in trial.inputs)
    }
    return [stored.get(unhashed_id(trial), trial) for trial in selected]


def _index_stored_trials(
    folder: Path, job_records: dict[Path, records.JobRecord]
) -> TrialIndex:
    """Return all trials in a results folder that were requested or started."""
    descriptions = pending.read(folder) | read_missing(folder)
    for path in job_records:
        descriptions |= records.read_job_trials(path)
    index = {
        name: (description, TrialFolder(folder / name))
        for name, description in descriptions.items()
    }
    for trial_folder in trials.find(folder):
        if trial_folder.path.parent != folder or trial_folder.name in index:
            continue
        name = trials.stored_trial_id(trial_folder)
        if TrialFolder(folder / name).outcome != TrialOutcome.MISSING:
            name = trial_folder.name  # this folder is a copy of another one
        trial = trials.read_trial(trial_folder)
        description = "a trial whose settings cannot be read"
        index[name] = (
            naming.describe_trial(trial) if trial else description,
            trial_folder,
        )
    return index


def _trial_state(folder: TrialFolder, jobs: set[str]) -> str:
    """Derive a trial's state from its folder and the states of its jobs."""
    state = folder.outcome
    if state == TrialOutcome.FINISHED:
        return state if read_fabric(folder.trace) else TrialOutcome.UNREADABLE
    if state in (TrialOutcome.FAILED, TrialOutcome.OMITTED):
        return state
    alive = any(map(states.is_active, jobs))
    if lock.is_leased(folder.path) and (alive or not jobs):
        return "running"
    if alive:
        return "queued"
    has_run = folder.was_interrupted or checkpoint.find(folder.path) is not None
    return INTERRUPTED if state == TrialOutcome.MISSING and has_run else state


def _has_fresh_shard(folder: TrialFolder) -> bool:
    """Return whether a rank has just written to its shard."""
    with suppress(OSError):
        return any(
            abs(time.time() - shard.stat().st_mtime) < LOOP_IDLE_SECONDS
            for shard in list_shards(folder.path)
        )
    return False
