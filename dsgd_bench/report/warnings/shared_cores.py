"""The warning about ranks that share cores."""

from collections.abc import Iterator, Sequence

from dsgd_bench.analysis.comparison import MAX_SHARING_RATIO, ConfigSummary
from dsgd_bench.analysis.decision.verdict import Verdict
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.io.hostlist import locate_hosts

MAX_COST = 1.3
"""Factor by which shared cores may slow an emulated run if no lead depends on it."""


def describe(
    configs: Sequence[ConfigSummary], verdicts: Sequence[Verdict]
) -> Iterator[str]:
    """Warn about measured gradients, and about emulated ones with distorted times."""
    runs = [run for x in configs for run in x.group.runs if run.origin.oversubscribed]
    if not runs:
        return
    largest = max(runs, key=lambda run: run.trial.ranks)
    sharing = f"{largest.trial.ranks} ranks {_describe_shared_cores(largest)}"
    places = [place for run in runs for place in run.origin.placement]
    where = locate_hosts(place.host for place in places if place.shares)
    quota_note = ""
    if any(run.origin.cpu_quota for run in runs):
        quota_note = " The CPU quota of a control group (cgroup) sets this limit."
    if any(run.trial.factors.get("compute.mode") != "emulated" for run in runs):
        yield (
            f"{sharing}: ranks compete for cores{where}, which distorts the times of"
            " all algorithms. Use at most one rank per core, or compute = {mode ="
            f' "emulated"}}.{quota_note}'
        )
        return
    timed = [x for x in configs if x.group.reached or not x.trial.target]
    is_slowed = any(_estimate_cost(config) > MAX_COST for config in timed)
    if is_slowed or any(map(_may_explain_lead, verdicts)):
        yield (
            f"{sharing}: transfers and updates{where} took long enough for waits for a"
            f" core to distort the times. Use one core per rank.{quota_note}"
        )


def _estimate_cost(config: ConfigSummary) -> float:
    """Return the factor by which shared cores may have slowed a configuration."""
    if not any(run.origin.oversubscribed for run in config.group.runs):
        return 1.0
    if cost := config.group.median(lambda run: run.times.sharing_cost):
        return cost
    # Without the estimate, all time that needs a core may have been a wait for one.
    spans = ["update", "snapshot", "other"]
    if not config.trial.factors.get("slowdown.links.bandwidth"):  # a throttle sleeps
        spans.append("transfer")
    shares = config.group.shares
    return 1 / max(1 - sum(shares.get(span, 0.0) for span in spans), 0.01)


def _may_explain_lead(verdict: Verdict) -> bool:
    """Return whether shared cores cost the loser enough more to explain a win."""
    lead = verdict.result.put_faster_first()
    if not (lead.winner and lead.baseline and lead.speedup):
        return False
    ratio = _estimate_cost(lead.baseline) / _estimate_cost(lead.winner)
    return ratio > MAX_SHARING_RATIO and lead.speedup <= ratio


def _describe_shared_cores(run: RunMetrics) -> str:
    """Return a short phrase describing how the ranks of a run shared cores."""
    placements = run.origin.placement
    cores = run.origin.cores or run.origin.cores_allowed
    if placements and not all(placement.shares for placement in placements):
        sharing = sum(placement.shares for placement in placements)
        return f"({sharing} of them sharing cores)"
    if placements and placements[-1].node:
        return f"on {placements[-1].node + 1} nodes, sharing cores"
    return "shared cores" if cores is None else f"on {cores:g} cores"
