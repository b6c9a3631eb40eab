"""Slow ranks and slow links that the machine has, and no slowdown has injected."""

import statistics
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import msgspec
import numpy as np
from numpy.typing import NDArray

from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.report.standard.grid import JobSize
from dsgd_bench.report.tables.numbers import format_number, format_si
from dsgd_bench.spec.benchmark import RATES_KEY, SLOW_LINK_FRACTION
from dsgd_bench.trace.reader import open_trace

SLOW_RANK_FACTOR = 1.2
"""Time per gradient, relative to the median rank's, from which a rank is named."""

MAX_NAMED = 3
"""Number of ranks or links that a sentence names; the rest are counted."""

Link = tuple[str, str]
"""The hosts of a sender and a receiver."""


def runs_of(runs: Sequence[RunMetrics], size: JobSize) -> list[RunMetrics]:
    """Return the finished runs of one size."""
    return [
        run
        for run in runs
        if (run.trial.nodes, run.trial.ranks) == size and run.times.per_epoch
    ]


def measure_links(runs: Sequence[RunMetrics]) -> dict[Link, float]:
    """Return the median bit/s per rank on each measured link between two hosts."""
    samples = defaultdict(list)
    for run in runs:
        hosts = _hosts(run)
        try:
            stored = run.provenance.get(RATES_KEY, ())
            rates = msgspec.convert(stored, list[tuple[int, float]])
        except msgspec.ValidationError:
            continue
        for target, (source, rate) in zip(hosts, rates, strict=False):
            if 0 <= source < len(hosts) and hosts[source] != target:
                samples[hosts[source], target].append(rate)
    return {link: statistics.median(rates) for link, rates in samples.items()}


def describe_slow_links(runs: Sequence[RunMetrics]) -> str:
    """Return a sentence on the slow links among runs of one size, or ``""``."""
    links = measure_links(runs)
    usual = statistics.median_high(links.values()) if links else 0.0
    slow = {link: x for link, x in links.items() if x < SLOW_LINK_FRACTION * usual}
    if not slow:
        return ""
    host, count = Counter(name for link in slow for name in link).most_common(1)[0]
    subject = f"the link of {host} carries"
    if count < max(2, len(slow)):
        names = [f"{source} to {target}" for source, target in sorted(slow)]
        verb = "carry as little as" if len(slow) > 1 else "carries"
        subject = f"{_join(names)} {verb}"
    slowest, others = (format_si(x, "bit/s") for x in (min(slow.values()), usual))
    return f"Slow link: {subject} {slowest} per rank, against {others} for the others."


def describe_slow_ranks(runs: Sequence[RunMetrics], traces: Mapping[str, Path]) -> str:
    """Return a sentence on the slow ranks among runs of one size, or ``""``."""
    ratios = [*_relative_gradient_times(runs, traces)]
    if not ratios:
        return ""
    typical = np.median(ratios, axis=0)
    slow = [rank for rank in np.argsort(-typical) if typical[rank] > SLOW_RANK_FACTOR]
    if not slow:
        return ""
    hosts = _hosts(runs[0])
    names = [f"rank {r}" + (f" on {hosts[r]}" if r < len(hosts) else "") for r in slow]
    verb = "take up to" if len(slow) > 1 else "takes"
    return (
        f"Slow rank: without any injected slowdown, {_join(names)} {verb} "
        f"{format_number(typical.max())} times as long per gradient as the others."
    )


def _relative_gradient_times(
    runs: Sequence[RunMetrics], traces: Mapping[str, Path]
) -> Iterator[NDArray[np.float64]]:
    """Yield each rank's time per gradient over the median's, for undisturbed runs."""
    for run in runs:
        trial = run.trial
        if trial.slowdown == "none" and not trial.servers and trial.id in traces:
            trace = open_trace(traces[trial.id])
            seconds = np.nansum(trace["compute"], axis=1) / trace["samples_done"]
            if np.isfinite(seconds).all() and seconds.min() > 0.0:
                yield seconds / statistics.median_low(seconds)


def _hosts(run: RunMetrics) -> list[str]:
    hosts = run.provenance.get("hosts")
    return list(map(str, hosts)) if isinstance(hosts, list) else []


def _join(names: Sequence[str]) -> str:
    rest = len(names) - MAX_NAMED
    return ", ".join(names[:MAX_NAMED]) + f" and {rest} more" * (rest > 0)
