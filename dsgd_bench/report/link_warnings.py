"""Warnings about machine file links and recorded worker speeds or bandwidths."""

from collections import Counter
from collections.abc import Iterator

from dsgd_bench.analysis.recorded_series import (
    RecordedSeries,
    ending_before,
    starting_after,
)
from dsgd_bench.host.links import HostLinks
from dsgd_bench.io.escape import printable
from dsgd_bench.report.evidence import WarningContext
from dsgd_bench.report.tables.numbers import format_number


def check_unknown_link_hosts(context: WarningContext) -> Iterator[str]:
    """Warn about hosts that have links in the machine file but ran no rank."""
    all_links = [
        links for run in context.rows if (links := HostLinks.of(run.provenance))
    ]
    unknown = sorted({printable(name) for links in all_links for name in links.unknown})
    if unknown:
        yield (
            f"The machine file lists links for {', '.join(unknown)}, where no rank of"
            " these runs ran, so those entries do not affect the lower bounds. Use the"
            " host names shown in the provenance."
        )


def check_recording_coverage(context: WarningContext) -> Iterator[str]:
    """Warn about runs that outlasted their recording of speeds or bandwidths.

    Also warn about runs that ended before their recording had any effect.
    """
    late: Counter[RecordedSeries] = Counter()
    outlasted: dict[RecordedSeries, list[float]] = {}
    for run in context.rows:
        seconds = run.quality.curve[-1][0] if run.quality.curve else 0.0
        for recording in ending_before(seconds, run.trial.factors):
            outlasted.setdefault(recording, []).append(seconds)
        late.update(starting_after(seconds, run.trial.factors))
    for recording, count in sorted(late.items()):
        yield (
            f"{recording.key} has no effect before {format_number(recording.first)} s,"
            f" and {count} of {len(context.rows)} runs ended earlier, so it slowed"
            " nothing in them. Write its times as seconds since the start of the run."
        )
    for recording, durations in sorted(outlasted.items()):
        yield (
            f"The entries of {recording.key} end at {format_number(recording.last)} s,"
            f" but {len(durations)} of {len(context.rows)} runs lasted longer, up to"
            f" {format_number(max(durations))} s: {recording.afterwards}. If this is"
            " not intended, extend the file to cover the whole run."
        )
