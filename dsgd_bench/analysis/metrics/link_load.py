"""The achieved bandwidth of a node's link in a run, and the rate of that link."""

from collections import defaultdict
from collections.abc import Sequence
from statistics import median

from dsgd_bench.analysis.diagnosis import rings
from dsgd_bench.analysis.diagnosis.bus_bandwidth import measure_bus_bandwidth
from dsgd_bench.analysis.display_names import read_slow_links
from dsgd_bench.analysis.metrics.gpu_path import NCCL
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.host.links import BITS_PER_BYTE, HostLinks


def achieved_bandwidth(run: RunMetrics) -> float | None:
    """Return the bit/s that a node sent, as the mean over the nodes and all steps.

    The count of the NICs replaces the algorithm's where it is higher, because MPI may
    choose an all-reduce that sends more than the least. A lower count has missed a
    device. Return None on one node, and if the traffic between nodes is unknown.
    """
    traffic, worker_seconds = run.traffic, sum(run.times.seconds.values())
    if run.trial.nodes < 2 or traffic.inter_node_bytes is None or not worker_seconds:
        return None
    sent_bytes = traffic.inter_node_bytes * run.times.gradients
    sent_bytes *= max(1.0, traffic.nic_ratio or 1.0)
    # A backlog that is sent after the last step takes none of the steps' time.
    if drained := (traffic.drained or 0.0) + (traffic.server_drained or 0.0):
        in_steps = (traffic.bytes_out or 0.0) + (traffic.server_out or 0.0)
        sent_bytes *= in_steps / (in_steps + drained)
    seconds = worker_seconds / run.trial.workers
    return BITS_PER_BYTE * sent_bytes / seconds / run.trial.nodes


def select_largest(runs: Sequence[RunMetrics]) -> list[RunMetrics]:
    """Return the runs with the largest model, whose messages show a bandwidth best."""
    nbytes = max((run.traffic.model_bytes for run in runs), default=0)
    return [run for run in runs if run.traffic.model_bytes == nbytes]


def measure_host_links(runs: Sequence[RunMetrics]) -> rings.Ring:
    """Return the median bit/s between neighboring hosts, for the runs of one size.

    MPI has measured them. NCCL may have a faster network, which then counts.
    """
    runs, samples = select_largest(runs), defaultdict(list)
    for run in runs:
        ring = rings.combine_ranks(rings.read_rates(run), rings.read_hosts(run))
        for link, rate in ring.items():
            samples[link].append(rate)
    with_nccl = [run for run in runs if run.origin.gpu_collectives.library == NCCL]
    least = measure_bus_bandwidth(with_nccl)
    return {link: max(median(rates), least) for link, rates in samples.items()}


def measure_link_rate(runs: Sequence[RunMetrics]) -> float:
    """Return the bit/s of a healthy host's link; 0 if no run has measured it."""
    return rings.find_healthy_rate(measure_host_links(runs).values())


def find_declared_rate(run: RunMetrics) -> float:
    """Return a node's bit/s in the machine file or the simulation; 0 if unknown."""
    trial = run.trial
    if simulated := trial.factors.get("network.inter_node.bandwidth"):
        rails = min(trial.factors.get("network.rails", 1), trial.ranks / trial.nodes)
        return float(simulated * rails)
    links = HostLinks.of(run.provenance)
    return links.rate if links else 0.0


def link_rate(run: RunMetrics) -> float | None:
    """Return the bit/s that a node can send; None on one node, and if it is unknown."""
    trial = run.trial
    if trial.nodes < 2:
        return None
    rates = [measure_link_rate([run]) or find_declared_rate(run)]
    throttle = read_slow_links(trial)
    if throttle.bandwidth and not (throttle.ranks or throttle.pairs):
        rates.append(throttle.bandwidth * trial.participants / trial.nodes)
    return min(filter(None, rates), default=None)
