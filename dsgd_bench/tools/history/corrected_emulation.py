"""Runs that are not compared, because the emulation was corrected between them."""

from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.regressions import TimeChange
from dsgd_bench.config import emulation_rule

VERDICT = "not comparable"

EXPLANATION = (
    "Release 0.8.0 and earlier delayed the buckets of emulated gradients, and mistimed "
    "one-sided transfers on software links. Such runs are not comparable with later "
    "ones, and may have had another leader: measure a new baseline."
)


def separates(before: RunGroup, after: RunGroup) -> bool:
    """Return whether the runs differ in their emulation rule, and any depends on it."""
    runs = [run for run in (*before.rows, *after.rows) if run.fabric == "mpi"]
    # An archive stores the provenance as text.
    rules = {str(run.provenance.get(emulation_rule.KEY, 1)) for run in runs}
    return len(rules) > 1 and any(
        emulation_rule.affects(run.trial.factors, run.trial.facts) for run in runs
    )


def affects(change: TimeChange | None) -> bool:
    """Return whether a change has no ratio for that reason."""
    return change is not None and separates(change.before, change.after)
