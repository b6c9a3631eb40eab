"""Warnings about requests that took no effect: left-out values and link rates."""

import math
from collections.abc import Iterator, Sequence

import msgspec

from dsgd_bench.analysis.display_names import read_slow_links
from dsgd_bench.analysis.metrics.link_load import measure_link_rate
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.config.cells import requests
from dsgd_bench.fabric.all_reduce_methods import TIMINGS_KEY, Timing
from dsgd_bench.io.escape import printable
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.collect import CollectedTrials
from dsgd_bench.spec.trial import format_bit_rate

MIN_TIMED_BYTES = 2**20
"""Size from which the time of an all-reduce shows the bandwidth of its links."""

MIN_REACHED_SHARE = 0.5
"""Share of a throttle's rate below which measured links count as the limit."""


def check_left_out(collected: CollectedTrials) -> Iterator[str]:
    """Name the requested algorithms, conditions and sizes that have no trial."""
    if collected.omissions:
        yield printable(requests.describe(collected.omissions))


def check_link_rates(runs: Sequence[RunMetrics]) -> Iterator[str]:
    """Warn if the network is slower than the link rate that names a condition."""
    limits: dict[float, float] = {}
    for run in runs:
        rate = read_slow_links(run.trial).bandwidth
        if rate and (limit := _find_limit(run, rate)) < rate:
            limits[rate] = min(limit, limits.get(rate, limit))
    if limits:
        rates = join_names([format_bit_rate(rate) for rate in sorted(limits)])
        limit = float(f"{min(limits.values()):.2g}")
        yield (
            f"The links did not reach {rates}, because the network has only about"
            f" {format_bit_rate(limit)}. These conditions show that network: give lower"
            " rates, or use a faster one."
        )


def _find_limit(run: RunMetrics, rate: float) -> float:
    """Return the bit/s of a run's network, as far as they are known to be lower."""
    factors = run.trial.factors
    if run.fabric == "virtual":
        return factors.get("network.inter_node.bandwidth") or math.inf
    if measured := measure_link_rate([run]):
        return measured if measured < MIN_REACHED_SHARE * rate else math.inf
    if run.trial.nodes > 1 and (known := run.provenance.get("links", {}).get("rate")):
        return float(known)
    try:
        timed = msgspec.convert(
            run.provenance.get(TIMINGS_KEY, {}), dict[str, list[Timing]]
        )
    except msgspec.ValidationError:
        return math.inf
    reached = 0.0
    for timings in timed.values():
        for timing in timings:
            seconds = min(timing.seconds.get("blocking", {}).values(), default=0.0)
            if timing.nbytes >= MIN_TIMED_BYTES and seconds > 0:
                # A rank of an all-reduce sends less than twice its vector.
                reached = max(reached, 2 * 8 * timing.nbytes / seconds)
    return reached if 0 < reached < MIN_REACHED_SHARE * rate else math.inf
