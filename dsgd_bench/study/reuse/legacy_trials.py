"""Rerunning trials whose time to target has the legacy definition.

Their folders are moved to `SUPERSEDED` in the study's folder, which reports ignore.
The trials then count as missing, and are run like any others.
"""

import itertools
import os
from collections.abc import Callable
from pathlib import Path

from msgspec import structs

from dsgd_bench.config.identity import to_runnable, trial_id
from dsgd_bench.errors import TraceError
from dsgd_bench.io import printing
from dsgd_bench.io.trial_folder import TrialFolder, TrialOutcome
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import lock
from dsgd_bench.study.reuse import adoption
from dsgd_bench.trace import trials
from dsgd_bench.trace.trials import SUPERSEDED


def move_to_superseded(
    study: Study, results: Path, *, dry_run: bool = False
) -> set[str]:
    """Move the study's finished legacy trials aside, and print how many there were.

    Parameters
    ----------
    study : Study
        Its trials also replace legacy trials that ran an earlier rule of the algorithm.
    results : Path
        Parent directory of the study's results folder.
    dry_run : bool
        If true, only report the trials and do not move them.

    Returns
    -------
    set of str
        Ids of the study's trials whose own results were moved.

    Raises
    ------
    TraceError
        If a folder cannot be moved.
    """
    study_folder = results / study.name
    study = adoption.match(study, study_folder)
    study_ids = set(map(_id_without_rule, study.trials))
    moved, unselected = [], 0
    for folder in trials.find(study_folder):
        if (
            folder.path.parent != study_folder
            or (trial := _legacy_trial(folder)) is None
        ):
            continue
        if study_ids.isdisjoint(map(_id_without_rule, (trial, to_runnable(trial)))):
            unselected += 1
        elif dry_run or move_aside(folder, _legacy_trial):
            moved.append(trial_id(trial))
    if moved:
        action = "would be moved" if dry_run else "moved"
        printing.print_stderr(
            f"legacy trials {action} to {study_folder / SUPERSEDED}: {len(moved)}"
        )
    if unselected:
        printing.print_stderr(
            f"legacy trials in {study_folder} that this command does not select: "
            f"{unselected}; rerun them with their own settings, or move them to "
            f"{study_folder / SUPERSEDED}"
        )
    return set(moved) & set(map(trial_id, study.trials))


def _id_without_rule(trial: Trial) -> str:
    algorithm = structs.replace(trial.algorithm, rule=1)
    return trial_id(structs.replace(trial, algorithm=algorithm, problem_rule=1))


def _legacy_trial(folder: TrialFolder) -> Trial | None:
    """Return the trial of a folder if it has finished with a legacy time to target."""
    if folder.outcome != TrialOutcome.FINISHED or not trials.predates_causal(folder):
        return None
    trial = trials.read_trial(folder)
    return trial if trial is not None and trial.measure.has_target else None


def move_aside(folder: TrialFolder, is_due: Callable[[TrialFolder], object]) -> bool:
    """Move a trial's folder to `SUPERSEDED` if `is_due` still holds under its lock.

    Return False if another process got there first.
    """
    with lock.lock_folder(folder.path) as acquired:
        if not acquired or not is_due(folder):
            return False
        parent = folder.path.parent / SUPERSEDED
        numbered = (parent / str(number) / folder.name for number in itertools.count(2))
        paths = itertools.chain([parent / folder.name], numbered)
        target = next(path for path in paths if not os.path.lexists(path))
        try:
            target.parent.mkdir(parents=True, exist_ok=True)
            if folder.path.is_symlink():  # a relative link would break one level down
                target.symlink_to(folder.path.resolve())
                folder.path.unlink()
            else:
                folder.path.rename(target)
            TrialFolder(target).lease.unlink(missing_ok=True)
        except OSError as error:
            raise TraceError(
                f"{folder} cannot be moved to {target} ({error.strerror}): make that "
                "a writable folder, or run the study with another --results"
            ) from None
    return True
