"""Rerunning trials whose ranks lost CPU time to causes outside the job.

The measured disturbance alone selects them, never their result. Their folders move to
`SUPERSEDED`, so they count as missing and are run like any others. A repetition
changes no setting, so it is not recorded as a command.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from msgspec import structs

from dsgd_bench.analysis.metrics.disturbance import find_disturbance
from dsgd_bench.config import naming
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError, DsgdError
from dsgd_bench.io import printing
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.io.trial_folder import TrialFolder, TrialOutcome
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study.reuse.legacy_trials import move_aside
from dsgd_bench.trace import pending
from dsgd_bench.trace.reader import open_trace
from dsgd_bench.trace.trials import SUPERSEDED, TrialLocator


class Placement(NamedTuple):
    """Where a trial runs.

    Attributes
    ----------
    nodes : int or None
        The number of nodes; None if only the `launcher` knows it.
    layout : tuple of int
        The ranks on each node, in descending order; empty if unknown.
    launcher : tuple of str
        The machine file's launcher.
    """

    nodes: int | None
    layout: tuple[int, ...] = ()
    launcher: tuple[str, ...] = ()

    @classmethod
    def of(cls, hosts: Iterable[str]) -> "Placement":
        """Return the placement of ranks, given the host of each."""
        layout = sorted(Counter(hosts).values(), reverse=True)
        return cls(len(layout), tuple(layout))

    def __str__(self) -> str:
        if self.nodes is None:
            return "the hosts of another launcher"
        text = pluralize(self.nodes, "node")
        if len(set(self.layout)) > 1:
            text += f" with {' + '.join(map(str, self.layout))} ranks"
        return text


def select_repeatable(
    study: Study, results: Path, place: Callable[[Trial], Placement]
) -> Study:
    """Return the study without the trials that have never had a result.

    Nothing is moved. `place` returns where this command would run a trial.

    Raises
    ------
    ConfigError
        If no trial has had a result, or one would be repeated on another placement.
    """
    places = TrialLocator(results / study.name)
    kept = []
    for trial in study.trials:
        folder = places.of(trial)
        if folder.outcome in (TrialOutcome.FINISHED, TrialOutcome.OMITTED):
            if _is_disturbed(folder):
                _check_placement(trial, folder, place(trial))
        elif earlier := _find_set_aside(folder):  # its repetition was interrupted
            _check_placement(trial, earlier, place(trial))
        else:
            continue
        kept.append(trial)
    if not kept:
        raise ConfigError(
            "--rerun-disturbed finds no finished trial of this command in "
            f"{places.study_folder}: give the settings and the --results folder of "
            "the disturbed runs, or omit the option to run the whole study"
        )
    if others := len(study.trials) - len(kept):
        printing.print_stderr(
            f"--rerun-disturbed skips {pluralize(others, 'trial')} without a result: "
            "omit the option to complete the study"
        )
    return structs.replace(study, trials=tuple(kept))


def _find_set_aside(folder: TrialFolder) -> TrialFolder | None:
    """Return an earlier, disturbed run of a trial."""
    superseded = folder.path.parent / SUPERSEDED
    paths = [superseded / folder.name, *superseded.glob(f"*/{folder.name}")]
    return next(filter(_is_disturbed, map(TrialFolder, paths)), None)


def _check_placement(trial: Trial, folder: TrialFolder, planned: Placement) -> None:
    """Raise a `ConfigError` if the run in `folder` had another placement."""
    hosts, launcher = None, None
    with suppress(DsgdError):
        hosts = open_trace(folder.trace).provenance.get("hosts")
        launcher = Job.read(folder.job).machine.launcher
    if not isinstance(hosts, list):
        return
    earlier = Placement.of(map(str, hosts))
    if planned.nodes is None:
        is_same = planned.launcher == launcher
    elif planned.layout:
        is_same = planned.layout == earlier.layout
    else:
        is_same = planned.nodes == earlier.nodes
    if not is_same:
        raise ConfigError(
            f"--rerun-disturbed would repeat {naming.describe_trial(trial)} on "
            f"{planned}, but it ran on {earlier}: start the command as you did then, "
            "with the same job size, launcher and machine file; no trace was moved"
        )


def set_aside(study: Study, results: Path, *, dry_run: bool = False) -> set[str]:
    """Move the study's disturbed trials aside, print their number, return their ids.

    Raises
    ------
    TraceError
        If a folder cannot be moved.
    """
    places = TrialLocator(results / study.name)
    moved = set()
    for trial in study.trials:
        folder = places.of(trial)
        if _is_disturbed(folder) and (dry_run or move_aside(folder, _is_disturbed)):
            moved.add(trial_id(trial))
    if not dry_run:
        pending.update_list(places.study_folder, study.trials)
    if moved:
        count = pluralize(len(moved), "disturbed trial")
        action = "would be moved" if dry_run else "moved"
        printing.print_stderr(f"{count} {action} to {places.study_folder / SUPERSEDED}")
    else:
        printing.print_stderr("no finished trial of this command was disturbed")
    return moved


def _is_disturbed(folder: TrialFolder) -> bool:
    if folder.outcome != TrialOutcome.FINISHED:
        return False
    try:
        return find_disturbance(open_trace(folder.trace)) is not None
    except DsgdError:  # the report names an unreadable trace
        return False
