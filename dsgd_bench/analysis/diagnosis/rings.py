"""The rings that a run has measured, as rates and round trips between hosts."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from math import inf
from statistics import median
from typing import NamedTuple

import msgspec

from dsgd_bench.analysis.diagnosis.evidence import find_healthy_time
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.spec.benchmark import RATES_KEY
from dsgd_bench.spec.ranges import MAX_BIT_RATE
from dsgd_bench.spec.ring_probe import PROBE_KEY, RingProbe

SLOW_FRACTION = 0.7
"""Rate, relative to the expected one, below which a link is slow."""

Link = tuple[str, str]
"""The hosts of a sender and a receiver."""

Ring = dict[Link, float]
"""The bit/s per host on each link, while all of them carry a message."""


class Probe(NamedTuple):
    """The rings of a `RingProbe`, and the shortest round trip of each pair of hosts."""

    rings: list[Ring]
    round_trips: dict[Link, float]
    failure: str = ""


def read_hosts(run: RunMetrics) -> tuple[str, ...]:
    """Return the host of each rank; nodes without a name are numbered from 0."""
    trial, listed = run.trial, run.provenance.get("hosts")
    ranks = range(trial.ranks)
    if run.fabric != "virtual" and isinstance(listed, list) and listed:
        # Workers of several ranks list only their leaders.
        return tuple(str(listed[rank * len(listed) // trial.ranks]) for rank in ranks)
    nodes = max(trial.nodes, 1)
    per_node = trial.factors.get("network.ranks_per_node") or -(-trial.ranks // nodes)
    digits = max(2, len(str(nodes - 1)))
    return tuple(f"node{rank // per_node:0{digits}}" for rank in ranks)


def select_hosts(run: RunMetrics, workers: Iterable[int]) -> set[str]:
    """Return the hosts of some workers; none if the run has not recorded them."""
    if not isinstance(run.provenance.get("hosts"), list):
        return set()
    hosts = read_hosts(run)[:: run.trial.ranks_per_worker]
    return {hosts[worker] for worker in workers if 0 <= worker < len(hosts)}


def read_rates(run: RunMetrics) -> list[tuple[int, float]]:
    """Return each rank's sender and bit/s in the ring; nothing if they are invalid."""
    stored = run.provenance.get(RATES_KEY, ())
    try:
        rates = msgspec.convert(stored, list[tuple[int, float]])
    except msgspec.ValidationError:
        return []
    return rates if _is_valid(rates, run.trial.ranks) else []


def read_probe(runs: Sequence[RunMetrics], hosts: Sequence[str]) -> Probe:
    """Return the latest probe that has a result, or else why there is none."""
    failure = ""
    for run in reversed(runs):
        try:
            probe = msgspec.convert(run.provenance.get(PROBE_KEY, {}), RingProbe)
            if probe.rings:
                return _convert_probe(probe, hosts)
            failure = failure or probe.failure
        except (msgspec.ValidationError, ValueError):
            failure = "left an unreadable record"
    return Probe([], {}, failure)


def combine_ranks(rates: Sequence[tuple[int, float]], hosts: Sequence[str]) -> Ring:
    """Return the ring of hosts, given each rank's sender and rate.

    The slowest rank counts for all ranks of its host. It finishes last on a shared NIC,
    and a collective waits for it if it has a slow NIC of its own. Hosts with fewer
    ranks may use fewer NICs, so a link is only as slow as its rate per rank shows too.
    """
    slowest = find_slowest_rates(rates, hosts)
    flows = _count_flows(rates, hosts)
    ring = {
        (source, target): rate * max(flows[source], flows[target])
        for (source, target), rate in slowest.items()
    }
    if len(set(flows.values())) > 1:
        host_rate = find_healthy_rate(ring.values())
        rank_rate = find_healthy_rate(slowest.values())
        for link, rate in slowest.items():
            ring[link] = max(ring[link], host_rate * min(rate / rank_rate, 1.0))
    return ring


def find_slowest_rates(
    rates: Sequence[tuple[int, float]], hosts: Sequence[str]
) -> dict[Link, float]:
    """Return the bit/s of the slowest rank on each link between two hosts."""
    slowest: dict[Link, float] = {}
    for target, (sender, rate) in zip(hosts, rates, strict=False):
        if (source := hosts[sender]) != target:
            slowest[source, target] = min(rate, slowest.get((source, target), inf))
    return slowest


def find_healthy_rate(rates: Iterable[float]) -> float:
    """Return the median of the fastest cluster of rates; 0 without any."""
    times = [1 / rate for rate in rates]
    return 1 / find_healthy_time(times, 1 / SLOW_FRACTION) if times else 0.0


def measure_links(runs: Sequence[RunMetrics]) -> dict[Link, float]:
    """Return the median bit/s per rank on each link of the ring in rank order."""
    samples = defaultdict(list)
    for run in runs:
        hosts = read_hosts(run)
        for target, (sender, rate) in zip(hosts, read_rates(run), strict=False):
            if hosts[sender] != target:
                samples[hosts[sender], target].append(rate)
    return {link: median(rates) for link, rates in samples.items()}


def _count_flows(
    rates: Sequence[tuple[int, float]], hosts: Sequence[str]
) -> Counter[str]:
    """Return the number of messages that each host receives from other hosts."""
    pairs = zip(hosts, rates, strict=False)
    return Counter(target for target, (sender, _) in pairs if hosts[sender] != target)


def _convert_probe(probe: RingProbe, hosts: Sequence[str]) -> Probe:
    result, most_flows = Probe([], {}), []
    for receptions in probe.rings:
        rates = [(sender, rate) for sender, rate, _ in receptions]
        ring = combine_ranks(rates, hosts) if _is_valid(rates, len(hosts)) else {}
        if not ring:
            raise ValueError("the ring does not connect the hosts")
        # With unequal rank counts, another order may use more or fewer NICs of a host.
        most_flows.append(max(_count_flows(rates, hosts).values()))
        if most_flows[-1] == most_flows[0]:
            result.rings.append(ring)
        for target, (sender, _, seconds) in zip(hosts, receptions, strict=True):
            first, second = sorted((hosts[sender], target))
            shortest = result.round_trips.get((first, second), inf)
            if first != second and 0 < seconds < shortest:
                result.round_trips[first, second] = seconds
    if len(set(Counter(hosts).values())) > 1:
        return result._replace(rings=_cap_at_repeated_rate(result.rings))
    return result


def _cap_at_repeated_rate(rings: list[Ring]) -> list[Ring]:
    """Limit all rates to the highest one that two rings reach.

    `combine_ranks` assumes that a host's messages overlap. If one of them is alone on
    its link and happens to have the NIC to itself, that link is overrated.
    """
    limit = min(sorted(max(ring.values()) for ring in rings)[-2:])
    return [{link: min(rate, limit) for link, rate in ring.items()} for ring in rings]


def _is_valid(rates: Sequence[tuple[int, float]], ranks: int) -> bool:
    return len(rates) == ranks and all(
        0 <= sender < ranks and 1 <= rate <= MAX_BIT_RATE for sender, rate in rates
    )
