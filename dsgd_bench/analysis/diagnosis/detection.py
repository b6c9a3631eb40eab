"""The diagnosis of one job size, from the metrics and the provenance of its runs."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import replace

from dsgd_bench.analysis.diagnosis.findings import Diagnosis, Finding
from dsgd_bench.analysis.diagnosis.rings import read_hosts
from dsgd_bench.analysis.diagnosis.slow_links import diagnose_links
from dsgd_bench.analysis.diagnosis.slow_ranks import SLOW_RANK_FACTOR, diagnose_ranks
from dsgd_bench.analysis.job_size import JobSize
from dsgd_bench.analysis.metrics.run_record import RunMetrics

LinkDetector = Callable[[Sequence[RunMetrics], tuple[str, ...]], Diagnosis]
"""A diagnosis of the network, given one job's runs and the host of each rank."""


def group_by_size(runs: Sequence[RunMetrics]) -> dict[JobSize, list[RunMetrics]]:
    """Return the finished runs of each size, beginning with the smallest."""
    by_size = defaultdict(list)
    for run in runs:
        if run.times.per_epoch:
            by_size[JobSize(run.trial.nodes, run.trial.ranks)].append(run)
    return dict(sorted(by_size.items()))


def diagnose(
    runs: Sequence[RunMetrics],
    rank_factor: float = SLOW_RANK_FACTOR,
    diagnose_network: LinkDetector = diagnose_links,
) -> Diagnosis:
    """Return the diagnosis of the runs of one job size, which may be in any order.

    Jobs on different hosts are diagnosed separately. The result has the findings of all
    of them, and the speeds of the one with the most trials, or else of the latest.
    A rank is slow if it takes more than `rank_factor` times as long as a healthy one.
    """
    finished = [run for run in runs if run.times.per_epoch]
    jobs = defaultdict(list)
    for run in sorted(finished, key=_start_order):
        jobs[read_hosts(run)].append(run)
    if not jobs:
        return Diagnosis()
    by_size = sorted(jobs, key=lambda hosts: len(jobs[hosts]))[::-1]
    main, *others = (
        _diagnose_job(jobs[hosts], hosts, rank_factor, diagnose_network)
        for hosts in by_size
    )
    if not others:
        return main

    merged: dict[object, Finding] = {}
    for diagnosis in main, *others:
        whole_job = frozenset(run.trial.id for run in jobs[diagnosis.hosts])
        for finding in diagnosis.findings:
            key = finding.fault, finding.hosts, finding.groups, finding.links
            has_ended = finding.has_ended or diagnosis is not main
            first = merged.get(key) or replace(finding, has_ended=has_ended)
            trials = (finding.trials or whole_job).union(first.trials or ())
            is_lasting = len(trials) == len(finished)
            merged[key] = replace(first, trials=None if is_lasting else trials)
    return replace(main, findings=tuple(merged.values()))


def _diagnose_job(
    runs: Sequence[RunMetrics],
    hosts: tuple[str, ...],
    rank_factor: float,
    diagnose_network: LinkDetector,
) -> Diagnosis:
    ranks = diagnose_ranks(runs, hosts, rank_factor)
    links = diagnose_network(runs, hosts)
    return replace(
        links,
        findings=ranks.findings + links.findings,
        paces=ranks.paces,
        stall_shares=ranks.stall_shares,
        sample_seconds=ranks.sample_seconds,
    )


def _start_order(run: RunMetrics) -> tuple[str, int, str]:
    """Return a run's place in time; simulations do not depend on when they ran."""
    started = "" if run.fabric == "virtual" else run.provenance.get("time_utc", "")
    return str(started), run.trial.repeat, run.trial.id
