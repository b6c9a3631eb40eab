"""Detection of runs that have one seed, but have trained on different samples."""

from collections.abc import Iterable

from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.problems.fingerprint import summaries_match
from dsgd_bench.spec.samples import SampleFingerprint


def have_unequal_samples(runs: Iterable[RunMetrics]) -> bool:
    """Return whether fingerprints differ between the ranks or the runs of one seed."""
    first: dict[str, SampleFingerprint] = {}
    for run in runs:
        if (own := run.origin.sample_fingerprint) is None:  # a trace before format 17
            continue
        other = first.setdefault(own.key, own)
        if own.ranks_differ or not summaries_match(other.summaries, own.summaries):
            return True
    return False
