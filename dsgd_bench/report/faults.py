"""Sentences and records that name the faults of an uneven cluster."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from typing import Any

from dsgd_bench.analysis.diagnosis.findings import Diagnosis, Fault, Finding
from dsgd_bench.analysis.job_size import JobSize
from dsgd_bench.io.hostlist import (
    MAX_LIST_LENGTH,
    format_ranges,
    name_hosts,
    sort_hosts,
)
from dsgd_bench.io.phrases import join_first, pluralize
from dsgd_bench.report.conditions import name_size
from dsgd_bench.report.tables.numbers import format_number, format_si
from dsgd_bench.report.warnings.checks import PROBE_FAILED, ReportWarning

MAX_NAMED = 4
"""Number of links or racks that a sentence names; the rest are counted."""

REMEDY = (
    "The results include this. To compare without it, run on other hosts, in a new"
    " --results folder."
)

TITLES = {
    Fault.SLOW_RANK: "Slow rank",
    Fault.SLOW_LINK: "Slow link",
    Fault.HIGH_LATENCY: "High latency",
    Fault.SHARED_UPLINK: "Shared uplink",
    Fault.BELOW_DECLARED: "Slow network",
}


def describe_faults(diagnoses: Mapping[JobSize, Diagnosis]) -> list[ReportWarning]:
    """Return a sentence on each kind of fault, and on a probe that has failed.

    A smaller job adds only the hosts and the kinds that no larger one has shown.
    """
    warnings, sizes = [], sorted(diagnoses)
    named: dict[Fault, set[str]] = {}
    for size in reversed(sizes):
        diagnosis, similar = diagnoses[size], defaultdict(list)
        for finding in diagnosis.findings:
            fault = finding.fault
            if fault not in named or not named[fault].issuperset(finding.hosts):
                is_temporary = finding.trials is not None
                similar[fault, is_temporary, bool(finding.links)].append(finding)
        where = f" on {name_size(size, sizes)}" if size != sizes[-1] else ""
        for (fault, _, _), findings in similar.items():
            clause = _describe(findings, diagnosis) + _describe_period(findings)
            text = f"{TITLES[fault]}{where}: {clause}."
            warnings.append(ReportWarning(fault.value, text))
            named.setdefault(fault, set()).update(*(x.hosts for x in findings))
        if diagnosis.probe_failure:
            text = (
                f"The network probe{where} {diagnosis.probe_failure}, so uplinks and"
                " latency were not checked."
            )
            warnings.append(ReportWarning(PROBE_FAILED, text))
    return warnings


def warn_of_faults(diagnoses: Mapping[JobSize, Diagnosis]) -> list[ReportWarning]:
    """Return `describe_faults` with a remedy, for a study that predicts none."""
    warnings = describe_faults(diagnoses)
    if warnings and warnings[-1].kind != Fault.BELOW_DECLARED:
        warnings[-1] = replace(warnings[-1], text=f"{warnings[-1].text} {REMEDY}")
    return warnings


def build_record(size: JobSize, diagnosis: Diagnosis) -> dict[str, Any]:
    """Return a diagnosis for ``summary.json``."""
    record = size._asdict() | asdict(diagnosis)
    for finding in record["findings"]:
        finding["trials"] = finding["trials"] and sorted(finding["trials"])
    return record


def _describe(findings: Sequence[Finding], diagnosis: Diagnosis) -> str:
    """Return a clause on findings of one kind, with the figures of the worst."""
    worst = max(findings, key=lambda finding: finding.factor)
    affected = {host for finding in findings for host in finding.hosts}
    hosts = sort_hosts(affected)
    ranks = sorted({rank for finding in findings for rank in finding.ranks})
    if worst.fault is Fault.SLOW_RANK:
        verb = "take" if len(hosts) > 1 else "takes"
        limit = " up to" if len(ranks) > 1 else ""
        return (
            f"{name_hosts(hosts)} ({_name_ranks(ranks)}) {verb}{limit}"
            f" {format_number(worst.factor)} times as long per gradient as the others"
            f"{_describe_stalls(ranks, diagnosis.stall_shares)}"
        )
    if worst.fault is Fault.HIGH_LATENCY:
        far, near = 1e3 * worst.measured, 1e3 * worst.measured / worst.factor
        return (
            f"a round trip to {name_hosts(hosts)} takes {format_number(far)} ms,"
            f" against {format_number(near)} ms between the others"
        )
    if worst.fault is Fault.SHARED_UPLINK:
        return _describe_uplink(worst, diagnosis)
    links = [" to ".join(link) for finding in findings for link in finding.links]
    owners = f"of {name_hosts(hosts)}"
    if links:
        owners = f"from {join_first(links, MAX_NAMED, last=' ')}"
    if 0 < len(ranks) < sum(host in affected for host in diagnosis.hosts):
        owners += f" (only {_name_ranks(ranks)})"
    subject = f"the link {owners} carries"
    if len(links or hosts) > 1:
        subject = f"the links {owners} carry as little as"
    usual = format_si(worst.measured * worst.factor, "bit/s")
    if worst.fault is Fault.BELOW_DECLARED:
        usual = f"the declared {usual}, so check MPI's interface and links.bandwidth"
    return f"{subject} {format_si(worst.measured, 'bit/s')} instead of {usual}"


def _describe_stalls(ranks: Sequence[int], shares: Sequence[float]) -> str:
    stalling = [rank for rank in ranks if shares and shares[rank]]
    if not stalling:
        return ""
    where = f" of {_name_ranks(stalling)}" if len(stalling) < len(ranks) else ""
    return f" on average, with stalls{where} that load balancing cannot remove"


def _describe_uplink(finding: Finding, diagnosis: Diagnosis) -> str:
    racks = [name_hosts(group) for group in finding.groups]
    subject = "the hosts seem to be spread over many racks"
    if racks:
        listed = join_first(racks, MAX_NAMED, " and " if len(racks) == 2 else ", ")
        subject = f"{listed} are connected by {format_si(finding.measured, 'bit/s')}"
    if finding.factor <= 1:
        return f"{subject}, which suffices for a ring in rank order"
    share = format_si(diagnosis.link_rate / finding.factor, "bit/s")
    usual = format_si(diagnosis.link_rate, "bit/s")
    return f"{subject}, so a ring in rank order gets {share} instead of {usual}"


def _describe_period(findings: Sequence[Finding]) -> str:
    trials = {trial for finding in findings for trial in finding.trials or ()}
    if not trials:
        return ""
    count = pluralize(len(trials), "trial")
    if any(finding.has_ended for finding in findings):
        return f", during {count}"
    return f", in the last {count}"


def _name_ranks(ranks: Sequence[int]) -> str:
    listed = format_ranges(list(map(str, ranks)))
    if len(listed) > MAX_LIST_LENGTH:
        return f"{len(ranks)} ranks"
    return f"ranks {listed}" if len(ranks) > 1 else f"rank {listed}"
