"""Warnings about runs that use the legacy definition of time to target."""

from collections.abc import Iterator

from dsgd_bench.analysis import legacy_runs as definitions
from dsgd_bench.report.evidence import Evidence

KIND = "legacy-definition"

CAUSE = (
    "the legacy definition of time to target (trace formats 1 to 8), which favors"
    " gossip and local methods"
)
REMEDY = (
    "To replace such runs, repeat the run, simulate, submit or recommend command with"
    " --rerun-legacy; the old traces are kept."
)


def legacy_runs(evidence: Evidence) -> Iterator[str]:
    """Count the runs of a study that use the legacy definition of time to target."""
    rows = evidence.rows
    if count := sum(row.target.legacy for row in rows):
        effect = (
            "Their times are not comparable with the others, and are listed as a"
            " separate case."
            if definitions.is_mixed(rows)
            else "Do not rank algorithms by these times."
        )
        verb = "uses" if count == 1 else "use"
        yield f"{count} of {len(rows)} runs {verb} {CAUSE}. {effect} {REMEDY}"
