"""The order of a study's trials, by which a failure costs as few others as possible."""

from collections.abc import Iterable, Iterator, Sequence

from dsgd_bench.config.standard.benchmark_forms import form_of
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.outcomes import StudyOutcome


def postpone_weaker_forms(
    trials: Sequence[Trial], indices: Iterable[int], outcome: StudyOutcome
) -> Iterator[int]:
    """Yield `indices`, with the trials of forms that have lost their pilot last.

    Until they are omitted, such a form can replace a stronger one that fails. The
    caller runs each trial before it asks for the next.
    """
    pilot, postponed = outcome.pilot, []
    for index in indices:
        trial = trials[index]
        may_lose = trial.network is None and not outcome.places.of(trial).is_settled
        if pilot and may_lose and pilot.is_weaker(trial):
            postponed.append(index)
        else:
            yield index
    yield from postponed


def find_likely_failures(trials: Sequence[Trial], outcome: StudyOutcome) -> list[int]:
    """Return the indices of the trials that are likely to end an MPI job.

    They are still to be run, and their algorithm has failed. In a benchmark, they are
    the other forms of a row, unless one of these has already finished a trial.
    """
    folders = [outcome.places.of(trial) for trial in trials]
    rows = []
    for trial in trials:
        form = form_of(trial)
        rows.append((form.row if form else trial.algorithm.kind, trial.mpi_ranks))
    failed = {row for row, x in zip(rows, folders, strict=True) if x.has_failed}
    open_trials = [
        index
        for index, trial in enumerate(trials)
        if rows[index] in failed and not outcome.failed_forms.find_failure(trial)
    ]
    proven = {
        rows[index]
        for index in open_trials
        if trials[index].benchmark and folders[index].ready.exists()
    }
    return [x for x in open_trials if not (rows[x] in proven or folders[x].is_settled)]
