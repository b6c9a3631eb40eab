"""The option ``--until-told``: repeats are added until they tell what is faster."""

import argparse
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial

from msgspec import structs

from dsgd_bench.analysis.comparison import Line, compare
from dsgd_bench.analysis.rows import Row
from dsgd_bench.analysis.summary import Group, combine
from dsgd_bench.bench import flags
from dsgd_bench.config.identity import trial_id
from dsgd_bench.io import printing
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study.runner import StudyOutcome

FEW = 10
"""Repeats up to which as many are added as seem to be needed. Of more, at most as many
as there are: from few runs it cannot be seen well how many more it takes."""


def add_until_told(verb: argparse.ArgumentParser) -> None:
    """Add the option to a verb that runs a study."""
    verb.add_argument(
        "--until-told",
        type=flags.count,
        metavar="N",
        help="add repeats, up to N of each point, until they tell whether an algorithm "
        "is faster than AllReduce-SGD",
    )


def repeated(
    study: Study,
    run: Callable[[Study], StudyOutcome],
    most: int | None,
    agreed: Callable[[Callable[[], Study | None]], Study | None] = lambda ask: ask(),
) -> tuple[StudyOutcome, Study]:
    """Run a study, and then more repeats of what cannot be told yet.

    Parameters
    ----------
    study : Study
        What to run first.
    run : callable
        Runs a study.
    most : int or None
        Repeats that a point may have in the end; None adds none.
    agreed : callable
        Has one of several ranks ask a question, and returns its answer on all.

    Returns
    -------
    (StudyOutcome, Study)
        What became of all trials, and the study with those that were added. None are
        after trials that failed, were stopped, or are being run by others.
    """
    outcome = run(study)
    while most and not (outcome.failed or outcome.stopped or outcome.elsewhere):
        added = agreed(partial(_addition, study, outcome, most))
        if added is None:
            break
        outcome = _joined(outcome, run(added))
        study = structs.replace(study, trials=(*study.trials, *added.trials))
    return outcome, study


def _joined(first: StudyOutcome, later: StudyOutcome) -> StudyOutcome:
    """Return what became of the trials of two runs as if they had been one."""
    return replace(
        first,
        finished=first.finished + later.finished,
        skipped=first.skipped + later.skipped,
        elsewhere=first.elsewhere + later.elsewhere,
        failed=later.failed,
        stopped=later.stopped,
    )


def _addition(study: Study, outcome: StudyOutcome, most: int) -> Study | None:
    """Return the repeats that are to be added now, if any, and say of how much."""
    from dsgd_bench import report

    simulated = any(trial.network is not None for trial in study.trials)
    rows = [
        row
        for each in report.read_report(outcome.folder).studies
        if each.folder == outcome.folder and each.simulated == simulated
        for row in each.rows
    ]
    lines = compare(combine(_requested(rows, study.trials)))
    trials = tuple(more_repeats(study.trials, lines, most))
    if not trials:
        return None
    open_ = ", ".join(dict.fromkeys(line.algorithm for line in lines if line.more))
    printing.complain(f"cannot be told yet: {open_}; {len(trials)} trials are added")
    return structs.replace(study, trials=trials)


def _requested(rows: Sequence[Row], trials: Sequence[Trial]) -> list[Row]:
    """Return `rows` without those repeats of the study's points that are not in it yet.

    The folder may hold repeats that an earlier, perhaps killed, command has added.
    Ignoring them until they are requested makes every command take the same decisions,
    and so end with the same trials; finished ones are skipped as usual.
    """
    ids = {trial_id(trial) for trial in trials}
    points = {row.trial.point for row in rows if row.trial.id in ids}
    return [row for row in rows if row.trial.id in ids or row.trial.point not in points]


def more_repeats(
    trials: Sequence[Trial], lines: Sequence[Line], most: int
) -> Iterator[Trial]:
    """Yield further repeats of points that cannot be told from their reference yet.

    The reference is repeated as often: runs are compared with those of the same seed.

    Parameters
    ----------
    trials : sequence of Trial
        Those of the study; points without any of them are left alone.
    lines : sequence of Line
        What is known of them.
    most : int
        Repeats that a point may have in the end.
    """
    known = {trial_id(trial): trial for trial in trials}
    wanted: dict[str, tuple[Group, int]] = {}
    for line in lines:
        if line.against_reference is None or line.reference is None or not line.more:
            continue
        # Repeats in which both missed the target form no pair, but were run.
        now = min(len(line.group.rows), len(line.reference.rows))
        repeats = min(now + line.more, max(2 * now, FEW), most)
        for group in (line.group, line.reference):
            first = group.first.trial.id
            _, others = wanted.get(first, (group, 0))
            wanted[first] = group, max(repeats, others)
    for first, (group, repeats) in wanted.items():
        if (trial := known.get(first)) is not None:
            done = {row.trial.repeat for row in group.rows}
            seed = trial.seed - trial.repeat
            for repeat in sorted(set(range(repeats)) - done):
                yield structs.replace(trial, repeat=repeat, seed=seed + repeat)
