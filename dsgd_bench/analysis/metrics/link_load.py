"""The achieved bandwidth of a node's link in a run, and the rate of that link."""

from dsgd_bench.analysis.display_names import read_slow_links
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


def link_rate(run: RunMetrics) -> float | None:
    """Return the bit/s that a node can send; None on one node, and if it is unknown."""
    trial = run.trial
    if trial.nodes < 2:
        return None
    rates = []
    if links := HostLinks.of(run.provenance):
        rates.append(links.rate)
    if simulated := trial.factors.get("network.inter_node.bandwidth"):
        rails = min(trial.factors.get("network.rails", 1), trial.ranks / trial.nodes)
        rates.append(simulated * rails)
    throttle = read_slow_links(trial)
    if throttle.bandwidth and not (throttle.ranks or throttle.pairs):
        rates.append(throttle.bandwidth * trial.participants / trial.nodes)
    return min(rates, default=None)
