"""Warnings about machine file links and recorded worker speeds or bandwidths."""

from collections import Counter
from collections.abc import Iterator

from dsgd_bench.analysis.recorded_series import (
    RecordedSeries,
    ending_before,
    starting_after,
)
from dsgd_bench.host.links import Links
from dsgd_bench.io.escape import plain
from dsgd_bench.report.evidence import Evidence
from dsgd_bench.report.tables.numbers import number


def strange_links(evidence: Evidence) -> Iterator[str]:
    """Warn about hosts that have links in the machine file but ran no rank."""
    found = [links for row in evidence.rows if (links := Links.of(row.provenance))]
    strange = sorted({plain(name) for links in found for name in links.unknown})
    if strange:
        yield (
            f"The machine file lists links for {', '.join(strange)}, where no rank of"
            " these runs ran, so those entries do not affect the lower bounds. Use the"
            " host names shown in the provenance."
        )


def short_recordings(evidence: Evidence) -> Iterator[str]:
    """Warn about runs that outlasted their recording of speeds or bandwidths.

    Also warn about runs that ended before their recording had any effect.
    """
    late: Counter[RecordedSeries] = Counter()
    longer: dict[RecordedSeries, list[float]] = {}
    for row in evidence.rows:
        seconds = row.quality.curve[-1][0] if row.quality.curve else 0.0
        for recording in ending_before(seconds, row.trial.factors):
            longer.setdefault(recording, []).append(seconds)
        late.update(starting_after(seconds, row.trial.factors))
    for recording, count in sorted(late.items()):
        yield (
            f"{recording.key} has no effect before {number(recording.first)} s, and"
            f" {count} of {len(evidence.rows)} runs ended earlier, so it slowed nothing"
            " in them. Write its times as seconds since the start of the run."
        )
    for recording, runs in sorted(longer.items()):
        yield (
            f"The entries of {recording.key} end at {number(recording.last)} s, but"
            f" {len(runs)} of {len(evidence.rows)} runs lasted longer, up to"
            f" {number(max(runs))} s: {recording.afterwards}. If this is not intended,"
            " extend the file to cover the whole run."
        )
