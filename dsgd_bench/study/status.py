"""Status of the trials and batch jobs of a study."""

import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from dsgd_bench.batch import records, states, table
from dsgd_bench.batch.groups import JOBS
from dsgd_bench.config import inputs, naming
from dsgd_bench.config.identity import trial_id, unhashed_id
from dsgd_bench.errors import TraceError
from dsgd_bench.io.trial_folder import Outcome, TrialFolder
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import lock, submit, unhashed_results
from dsgd_bench.trace import read_fabric, trials

STATES = {
    "finished": "",
    "failed": "submit --failed resubmits only these",
    "stopped": "stopped before the job ended; run or submit continues them",
    "running": "",
    "queued": "assigned to a pending or running job",
    "unreadable": (
        "the trace is damaged: remove the trial's folder, then run or submit again"
    ),
    "missing": "never run, or interrupted; run or submit starts them",
}
"""Trial state -> explanation for the user; empty if the name is self-explanatory."""


@dataclass
class Status:
    """Status of a study.

    Attributes
    ----------
    folder : Path
        The study's results folder.
    trials : dict of str to (str, str)
        Trial id -> (description, one of `STATES`).
    reasons : dict of str to str
        Id of each failed trial -> error message.
    jobs : list of (Record, str)
        Every job that was submitted, and its state.
    notes : tuple of str
        For each job in an unknown state, a message that explains how to check it.
    """

    folder: Path
    trials: dict[str, tuple[str, str]] = field(default_factory=dict)
    reasons: dict[str, str] = field(default_factory=dict)
    jobs: list[tuple[records.Record, str]] = field(default_factory=list)
    notes: tuple[str, ...] = ()

    @property
    def counts(self) -> dict[str, int]:
        """Number of trials in each state, omitting states with no trials."""
        counted = Counter(state for _, state in self.trials.values())
        return {state: counted[state] for state in STATES if counted[state]}


def look(folder: Path, study: Study | None = None) -> Status:
    """Return the status of the study whose results are in `folder`.

    Parameters
    ----------
    folder : Path
        Results of one study.
    study : Study, optional
        Selects the trials; by default all that were submitted or have a folder.

    Raises
    ------
    TraceError
        If the folder has no trials and no jobs.
    LaunchError
        If there are jobs and their states cannot be obtained from the batch system.
    """
    found = records.read(folder / JOBS)
    told = table.states(found)
    known = _asked(folder, study) if study is not None else _known(folder, found)
    if not known:
        raise TraceError(
            f"{folder} contains no trials and no jobs: give a study's results folder, "
            "such as results/smoke, or a study file with --results"
        )
    status = Status(folder, jobs=[(found[path], told[path]) for path in found])
    status.notes = submit.notes(found, told)
    hands: dict[str, set[str]] = {}
    for record, state in status.jobs:
        for trial in record.trials:
            hands.setdefault(trial, set()).add(state)
    for name, (words, place) in known.items():
        jobs = hands.get(name, set()) | hands.get(place.name, set())
        state = _state(place, jobs)
        status.trials[name] = (words, state)
        if state == "failed":
            status.reasons[name] = place.reason.splitlines()[0]
    return status


Known = dict[str, tuple[str, TrialFolder]]
"""Trial id -> its description and its folder."""


def _asked(folder: Path, study: Study) -> Known:
    """Return the trials of a study."""
    places = trials.TrialLocator(folder)
    matched = unhashed_results.match(study, folder).trials
    return {
        trial_id(trial): (naming.description(trial), places.of(trial))
        for trial in _with_removed_inputs(matched, folder)
    }


def _with_removed_inputs(asked: Sequence[Trial], folder: Path) -> Sequence[Trial]:
    """Replace trials whose input files are gone by the stored ones that read them."""
    if not any(any(inputs.candidates(trial)) for trial in asked):
        return asked
    stored = {
        unhashed_id(trial): trial
        for trial in filter(None, map(trials.read_trial, trials.find(folder)))
        if any(inputs.resolve(file.path, trial) is None for file in trial.inputs)
    }
    return [stored.get(unhashed_id(trial), trial) for trial in asked]


def _known(folder: Path, found: dict[Path, records.Record]) -> Known:
    """Return all trials in a results folder that were submitted or started."""
    words: dict[str, str] = {}
    for path in found:
        words |= records.trials_of(path)
    known = {name: (said, TrialFolder(folder / name)) for name, said in words.items()}
    for each in trials.find(folder):
        if each.path.parent != folder or each.name in known:
            continue
        name = trials.stored_trial_id(each)
        if TrialFolder(folder / name).outcome != Outcome.MISSING:
            name = each.name  # this folder is a copy of another one
        trial = trials.read_trial(each)
        said = "damaged, or written by another version of dsgd-bench"
        known[name] = (naming.description(trial) if trial else said, each)
    return known


def _state(folder: TrialFolder, jobs: set[str]) -> str:
    """Derive a trial's state from its folder and the states of its jobs."""
    state = folder.outcome
    if state == Outcome.FINISHED:
        return state if read_fabric(folder.trace) else Outcome.UNREADABLE
    if state == Outcome.FAILED:
        return state
    alive = any(map(states.alive, jobs))
    if _claimed(folder) and (alive or not jobs):
        return "running"
    if alive:
        return "queued"
    return state


def _claimed(folder: TrialFolder) -> bool:
    """Return whether the trial's lease is fresh; its owner may have died recently."""
    try:
        return time.time() - folder.claim.stat().st_mtime < lock.STALE
    except OSError:
        return False
