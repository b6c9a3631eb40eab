"""The selection among the trials of one study folder, and its trials without a run."""

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Literal, NamedTuple

from dsgd_bench.analysis.aggregation import group_runs, trial_info
from dsgd_bench.analysis.labels import OBSOLETE_KEY
from dsgd_bench.analysis.metrics.run_record import RunMetrics, TrialInfo
from dsgd_bench.analysis.selection.rules import Candidate, Request, select_trials
from dsgd_bench.analysis.selection.unrecorded import StoredTrial, infer_requests
from dsgd_bench.config import naming
from dsgd_bench.errors import TraceError
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trace import command_record, pending
from dsgd_bench.trace.trials import read_trial

AbsenceReason = Literal["failed", "unreadable", "unfinished", "not started", "deleted"]

UNUSABLE_STATUSES: dict[str, AbsenceReason] = {
    "crashed": "failed",
    "unreadable": "unreadable",
}


class AbsentTrial(NamedTuple):
    """A trial that was requested, but has no usable run."""

    trial: TrialInfo
    reason: AbsenceReason


class Selection(NamedTuple):
    """The outcome of the selection in one study folder.

    Attributes
    ----------
    left_out : frozenset of str
        Ids of the trials that do not belong to the latest settings.
    without_run : tuple of AbsentTrial
        The selected trials that have no row.
    missing : dict of str to str
        Id and description of the selected trials that have no folder.
    """

    left_out: frozenset[str]
    without_run: tuple[AbsentTrial, ...]
    missing: dict[str, str]


def select_in_folder(
    folder: Path,
    ids: Mapping[TrialFolder, str],
    rows: Sequence[RunMetrics],
    *,
    is_simulated: bool,
) -> Selection:
    """Select among the measured or the simulated trials of a study's results folder.

    Parameters
    ----------
    folder : Path
        The study folder.
    ids : mapping of TrialFolder to str
        The id of each trial that has started.
    rows : sequence of RunMetrics
        The runs of those that have ended.
    is_simulated : bool
        Whether these trials are the simulated ones.

    Raises
    ------
    TraceError
        If the record of commands cannot be read.
    """
    runs = {run.trial.id: run for run in rows}
    study = rows[0].trial.study if rows else folder.name
    known: dict[str, Trial] = {}

    def describe(trial: Trial) -> TrialInfo:
        info = trial_info(trial, study)
        known[info.id] = trial
        if info.id in runs:
            info = replace(info, nodes=runs[info.id].trial.nodes)
        return info

    requests = _read_requests(folder, describe, is_simulated=is_simulated)
    unrecorded = []
    for place, name in ids.items():
        if name not in known and (trial := read_trial(place)):
            candidate = Candidate(describe(trial), _locate_plugins(trial))
            stored = StoredTrial(place, candidate, trial.nodes, runs.get(name))
            unrecorded.append(stored)
    requests += infer_requests(unrecorded)

    # Until the latest settings have a run, the answer concerns the previous ones.
    selected: dict[str, TrialInfo] = {}
    for first in range(len(requests)):
        selected |= {trial.id: trial for trial in select_trials(requests[first:])}
        if selected.keys() & runs.keys():
            break

    folders = {name: place for place, name in ids.items()}
    awaited: Collection[str] = ()
    with suppress(TraceError):
        awaited = pending.read(folder)
    without_run = []
    for name in sorted(selected.keys() - runs.keys()):
        reason = _explain_absence(folders.get(name), is_pending=name in awaited)
        without_run.append(AbsentTrial(selected[name], reason))
    missing = {x: naming.describe_trial(known[x]) for x in selected if x not in folders}
    left_out = frozenset(known.keys() - selected.keys())
    return Selection(left_out, tuple(without_run), missing)


def list_withdrawn(folder: Path) -> set[str]:
    """Return the ids of the trials that only commands with earlier settings request.

    No trace is read, and a damaged record of commands withdraws nothing.
    """
    withdrawn: set[str] = set()
    for is_simulated in False, True:
        with suppress(TraceError):
            requests = _read_requests(
                folder, lambda x: trial_info(x, folder.name), is_simulated=is_simulated
            )
            if len(requests) > 1:
                ids = {x.trial.id for request in requests for x in request.candidates}
                withdrawn |= ids - {trial.id for trial in select_trials(requests)}
    return withdrawn


def read_missing(folder: Path) -> dict[str, str]:
    """Return the trials of `pending.read` that belong to the latest settings."""
    listed = pending.read(folder)
    withdrawn = list_withdrawn(folder) if listed else ()
    return {name: text for name, text in listed.items() if name not in withdrawn}


def _read_requests(
    folder: Path, describe: Callable[[Trial], TrialInfo], *, is_simulated: bool
) -> list[Request]:
    """Return the recorded commands, with the latest one first."""
    requests = []
    for command in reversed(command_record.read(folder)):
        candidates = [
            Candidate(describe(trial), _locate_plugins(trial), entry.is_largest_only)
            for entry in command.configurations
            for trial in entry.list_trials()
            if bool(trial.network) == is_simulated
        ]
        if candidates:
            requests.append(Request(candidates, command.settings, command.zipped))
    return requests


def _locate_plugins(trial: Trial) -> dict[str, str]:
    return {digest: source.place for digest, source in trial.sources.items()}


def _explain_absence(folder: TrialFolder | None, *, is_pending: bool) -> AbsenceReason:
    if folder is None:
        return "not started" if is_pending else "deleted"
    if folder.ready.exists():
        return "unreadable"
    return "failed" if folder.error.exists() else "unfinished"


def list_unusable(rows: Sequence[RunMetrics]) -> list[AbsentTrial]:
    """Return the trials that have a row, but no measurements."""
    return [
        AbsentTrial(run.trial, UNUSABLE_STATUSES[run.status])
        for run in rows
        if run.status in UNUSABLE_STATUSES
    ]


def separate_repeated_seeds(
    rows: Sequence[RunMetrics], left_out: Collection[str]
) -> list[RunMetrics]:
    """Make a separate case of each run whose seed its configuration has run again."""
    tagged = {}
    for group in group_runs(rows):
        seen = Counter(x.trial.seed for x in group.rows if x.trial.id not in left_out)
        for run in group.rows:
            if run.trial.id not in left_out:
                continue
            if count := seen[run.trial.seed]:
                factors = {**run.trial.factors, OBSOLETE_KEY: f"earlier run {count}"}
                trial = replace(run.trial, factors=factors)
                tagged[trial.id] = replace(run, trial=trial)
            seen[run.trial.seed] += 1
    return [tagged.get(run.trial.id, run) for run in rows]
