"""Rerunning trials whose ranks lost CPU time to causes outside the job.

The measured disturbance alone selects them, never their result. Their folders move to
`SUPERSEDED`, so they count as missing and are run like any others.
"""

from pathlib import Path

from dsgd_bench.analysis.metrics.disturbance import find_disturbance
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import DsgdError
from dsgd_bench.io import printing
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.io.trial_folder import TrialFolder, TrialOutcome
from dsgd_bench.spec.trial import Study
from dsgd_bench.study.reuse.legacy_trials import move_aside
from dsgd_bench.trace.reader import open_trace
from dsgd_bench.trace.trials import SUPERSEDED, TrialLocator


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
