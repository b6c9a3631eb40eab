"""Warnings about a user's problem: unequal samples, and code outside the trial id."""

from collections.abc import Iterator, Sequence

from dsgd_bench.analysis.decision.unequal_samples import have_unequal_samples
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.io.escape import printable
from dsgd_bench.io.phrases import join_first


def check_samples(runs: Sequence[RunMetrics]) -> Iterator[str]:
    """Warn if the runs of one seed, or their ranks, have different samples."""
    if have_unequal_samples(runs):
        yield (
            "Trials of one seed have different samples or models, usually because of"
            " random numbers that are drawn on import or without a seed, an unsorted"
            " set or file listing, or an edited file that is not an argument of the"
            " workload. Their times cannot be compared. Fix the cause, and use another"
            " --results folder if the trial ids stay the same."
        )


def check_unhashed_modules(runs: Sequence[RunMetrics]) -> Iterator[str]:
    """Warn about modules of the user's that the trial ids do not cover."""
    names = {name for run in runs for name in run.origin.unhashed_modules}
    if names:
        listed = printable(join_first(sorted(names), 3))
        yield (
            f"An edit of {listed} will not give new trials, because that code was first"
            " loaded during the training. Import it at the top of your file."
        )
