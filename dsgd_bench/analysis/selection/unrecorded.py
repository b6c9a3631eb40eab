"""Reconstruction of the commands of a folder without a record, as of release 0.8.0.

Trials with different settings come from one command if a job file names the other trial
as its predecessor, or if they ran in turns or at the same time. In doubt they stay
together, so that a study that sweeps a setting is reported whole.
"""

from collections import defaultdict
from collections.abc import Hashable, Sequence
from contextlib import suppress
from datetime import datetime
from itertools import chain, combinations, groupby
from typing import NamedTuple

from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.selection.rules import SLOWDOWN_KEYS, Candidate, Request
from dsgd_bench.errors import DsgdError
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.job import Job

MIN_TURNS = 4
"""Turns that two settings must take. Three may be a change that was undone."""


class StoredTrial(NamedTuple):
    """A trial's folder, with the nodes that it asked for and its run, if it has one."""

    folder: TrialFolder
    candidate: Candidate
    requested_nodes: int
    run: RunMetrics | None


def infer_requests(stored: Sequence[StoredTrial]) -> list[Request]:
    """Return the commands that have probably run these trials, the latest first."""
    numbers: dict[Hashable, int] = {}
    groups = {
        trial.folder.name: numbers.setdefault(_describe(trial), len(numbers))
        for trial in stored
    }
    starts: dict[int, list[float]] = {group: [] for group in groups.values()}
    for trial in stored:
        if start := _read_start(trial.run):
            starts[groups[trial.folder.name]].append(start)
    last_start = max(chain(*starts.values()), default=0.0)
    # Settings without any trace may be the latest, and their failures must be shown.
    starts = {group: times or [last_start] for group, times in starts.items()}

    links = set()
    for trial in stored:
        with suppress(DsgdError, KeyError):
            predecessor = Job.read(trial.folder.job).earlier
            links.add((groups[trial.folder.name], groups[predecessor]))
    for first, second in combinations(starts, 2):
        if _ran_together(starts[first], starts[second]):
            links.add((first, second))

    commands = {group: frozenset([group]) for group in starts}
    for first, second in links:
        if second not in commands[first]:
            merged = commands[first] | commands[second]
            commands |= dict.fromkeys(merged, merged)
    members = defaultdict(list)
    for trial in stored:
        members[commands[groups[trial.folder.name]]].append(trial.candidate)
    ends = {command: max(max(starts[x]) for x in command) for command in members}
    latest_first = sorted(members, key=ends.__getitem__, reverse=True)
    return [Request(members[command]) for command in latest_first]


def _describe(trial: StoredTrial) -> Hashable:
    """Return a trial's settings and code, without its algorithm, slowdown and seed."""
    settings = frozenset(
        (key, value)
        for key, value in trial.candidate.trial.fixed_factors.items()
        if not key.startswith(("algorithm.", *SLOWDOWN_KEYS))
    )
    return settings, frozenset(trial.candidate.plugins), trial.requested_nodes


def _read_start(run: RunMetrics | None) -> float | None:
    """Return when a run began by its trace; copying a folder changes its file times."""
    written = run and run.provenance.get("time_utc")
    try:
        return datetime.fromisoformat(str(written)).timestamp()
    except ValueError:
        return None


def _ran_together(first: Sequence[float], second: Sequence[float]) -> bool:
    if not set(first).isdisjoint(second):
        return True
    order = sorted([(start, 0) for start in first] + [(start, 1) for start in second])
    return len(list(groupby(side for _, side in order))) >= MIN_TURNS
