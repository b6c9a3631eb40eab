"""The ``--until-told`` option: extra repeats until comparisons are significant."""

import argparse
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial

from msgspec import structs

from dsgd_bench.analysis.comparison import Line, compare
from dsgd_bench.analysis.metrics.run_record import Row
from dsgd_bench.analysis.summary import Group, combine
from dsgd_bench.bench import flags
from dsgd_bench.config.identity import trial_id
from dsgd_bench.io import printing
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study.runner import StudyOutcome

FEW = 10
"""Number of repeats up to which the estimated need is added in full. Beyond it, a round
at most doubles the repeats, because an estimate from few runs is unreliable."""


def add_until_told(verb: argparse.ArgumentParser) -> None:
    """Add the option to a command that runs a study."""
    verb.add_argument(
        "--until-told",
        type=flags.count,
        metavar="N",
        help="add repeats, up to N per configuration, until the differences from "
        "AllReduce-SGD are statistically significant (default: only the "
        "study's repeats)",
    )


def repeated(
    study: Study,
    run: Callable[[Study], StudyOutcome],
    most: int | None,
    agreed: Callable[[Callable[[], Study | None]], Study | None] = lambda ask: ask(),
) -> tuple[StudyOutcome, Study]:
    """Run a study, then add repeats while comparisons are inconclusive.

    No repeats are added once a trial has failed, was stopped, or is being run by
    another process.

    Parameters
    ----------
    study : Study
        The initial study.
    run : callable
        Function that runs a study.
    most : int or None
        Maximum number of repeats per configuration. None adds no repeats.
    agreed : callable
        Function that calls its argument on one rank and broadcasts the result.

    Returns
    -------
    (StudyOutcome, Study)
        The outcome of all trials, and the study including the added trials.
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
    """Merge the outcomes of two consecutive runs."""
    return replace(
        first,
        finished=first.finished + later.finished,
        skipped=first.skipped + later.skipped,
        elsewhere=first.elsewhere + later.elsewhere,
        failed=later.failed,
        stopped=later.stopped,
    )


def _addition(study: Study, outcome: StudyOutcome, most: int) -> Study | None:
    """Return and announce the next round of repeats; None if there is none."""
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
    printing.complain(f"inconclusive so far: {open_}; adding {len(trials)} trials")
    return structs.replace(study, trials=trials)


def _requested(rows: Sequence[Row], trials: Sequence[Trial]) -> list[Row]:
    """Return `rows` without the repeats that the study has not requested yet.

    The folder may hold repeats added by an earlier, possibly killed, command. Ignoring
    them until they are requested makes every command take the same decisions and end
    with the same trials. Finished trials are skipped as usual.
    """
    ids = {trial_id(trial) for trial in trials}
    points = {row.trial.point for row in rows if row.trial.id in ids}
    return [row for row in rows if row.trial.id in ids or row.trial.point not in points]


def more_repeats(
    trials: Sequence[Trial], lines: Sequence[Line], most: int
) -> Iterator[Trial]:
    """Yield more repeats of configurations whose comparison is still inconclusive.

    The reference configuration gets as many repeats, because runs are paired by seed.

    Parameters
    ----------
    trials : sequence of Trial
        The study's trials. Configurations that have none of them are ignored.
    lines : sequence of Line
        Summaries and comparisons of the configurations so far.
    most : int
        Maximum number of repeats per configuration.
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
