"""The warning about a user's problem whose samples differ between builds."""

from collections.abc import Iterator, Sequence

from dsgd_bench.analysis.decision.unequal_samples import have_unequal_samples
from dsgd_bench.analysis.metrics.run_record import RunMetrics


def check_samples(runs: Sequence[RunMetrics]) -> Iterator[str]:
    """Warn if the runs of one seed, or their ranks, have different samples."""
    if have_unequal_samples(runs):
        yield (
            "Trials of one seed have different samples or models, usually because of"
            " random numbers that are drawn on import or without a seed, or an unsorted"
            " set or file listing. Their times cannot be compared. Fix the cause, and"
            " repeat the command."
        )
