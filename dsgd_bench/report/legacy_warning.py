"""Warnings about runs that use the legacy definition of time to target."""

from collections.abc import Iterator

from dsgd_bench.analysis import legacy_runs as definitions
from dsgd_bench.report.evidence import WarningContext

LEGACY_DEFINITION = "legacy-definition"

LEGACY_CAUSE = (
    "the legacy definition of time to target (trace formats 1 to 8), which favors"
    " gossip and local methods"
)
LEGACY_REMEDY = (
    "To replace such runs, repeat the run, simulate, submit or recommend command with"
    " --rerun-legacy; the old traces are kept."
)


def check_legacy_definition(context: WarningContext) -> Iterator[str]:
    """Count the runs of a study that use the legacy definition of time to target."""
    runs = context.rows
    if count := sum(run.target.legacy for run in runs):
        effect = (
            "Their times are not comparable with the others, and are listed as a"
            " separate case."
            if definitions.is_mixed(runs)
            else "Do not rank algorithms by these times."
        )
        verb = "uses" if count == 1 else "use"
        yield (
            f"{count} of {len(runs)} runs {verb} {LEGACY_CAUSE}. {effect}"
            f" {LEGACY_REMEDY}"
        )
