"""The archive's columns for throughput, markers and the conditions of a measurement."""

from collections.abc import Mapping
from dataclasses import replace
from math import isfinite
from typing import Any

import msgspec

from dsgd_bench.analysis.metrics.disturbance import Disturbance
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.standard.markers import MarkerMetrics
from dsgd_bench.config import report_settings
from dsgd_bench.host.public_variables import publish_variable
from dsgd_bench.report.provenance import tuning_variables
from dsgd_bench.spec.benchmark import RATES_KEY
from dsgd_bench.spec.ring_probe import PROBE_KEY
from dsgd_bench.tools.bundles.publishing import PublishingPolicy


class WorkTotals(msgspec.Struct):
    """The steps of each worker, their seconds by time category, and their traffic."""

    steps: tuple[int, ...] = ()
    seconds: dict[str, float] = {}
    steady_seconds: dict[str, float] = {}
    model_bytes: int = 0
    bytes_out: float | None = None


class LinkRates(msgspec.Struct):
    """The host of each rank, and its sender with the measured bit/s."""

    hosts: list[str]
    rates: list[tuple[int, float]]


class RankTimes(msgspec.Struct):
    """The `TimingMetrics` per sample, and whether the ranks shared their cores."""

    seconds: tuple[float, ...] = ()
    quartiles: tuple[float, ...] = ()
    errors: tuple[float, ...] = ()
    injected: tuple[float, ...] = ()
    oversubscribed: bool = False
    core_waits: tuple[float, ...] = ()


def to_columns(run: RunMetrics, policy: PublishingPolicy) -> dict[str, Any]:
    """Return the values of a run, as far as `policy` publishes them."""
    marked, variables = run.marked, tuning_variables(run)
    published = policy.provenance(run.provenance)
    try:
        links = {"hosts": published.get("hosts"), "rates": published.get(RATES_KEY)}
        rates = msgspec.convert(links, LinkRates)
    except msgspec.ValidationError:  # the links were not measured
        rates = None
    seconds, steady = (
        {name: x for name, x in spans.items() if isfinite(x)}
        for spans in (run.times.seconds, run.times.steady_seconds)
    )
    per_rank = RankTimes(
        run.times.sample_seconds,
        run.times.sample_quartiles,
        run.times.sample_errors,
        run.times.injected_seconds,
        run.origin.oversubscribed,
        run.times.core_waits,
    )
    factors = run.trial.factors
    given = {key: factors[key] for key in report_settings.KEYS if factors.get(key)}
    documents = {
        "work": WorkTotals(
            run.times.steps_per_rank,
            seconds,
            steady,
            run.traffic.model_bytes,
            run.traffic.bytes_out,
        ),
        "markers": marked and replace(marked, reason=policy.text(marked.reason)),
        "disturbance": run.times.disturbance,
        "link_rates": rates,
        "sample_times": per_rank if per_rank.seconds else None,
        "ring_probe": published.get(PROBE_KEY),
        "report_settings": given or None,
        "variables": variables
        and {k: policy.text(publish_variable(k, x)) for k, x in variables.items()},
    }
    return {
        "nodes": run.trial.nodes,
        "samples_per_second": run.times.samples_per_second,
    } | {name: msgspec.json.encode(x).decode() for name, x in documents.items()}


def with_columns(run: RunMetrics, record: Mapping[str, Any]) -> RunMetrics:
    """Return a run with the values of its record; raise `ValueError` if damaged."""

    def decode(name: str, kind: Any) -> Any:
        return msgspec.json.decode(record[name], type=kind | None)

    provenance = {**run.provenance, "environment": decode("variables", dict[str, str])}
    if links := decode("link_rates", LinkRates):
        provenance |= {"hosts": links.hosts, RATES_KEY: links.rates}
    if probe := decode("ring_probe", Any):
        provenance[PROBE_KEY] = probe
    per_rank = decode("sample_times", RankTimes) or RankTimes()
    work = decode("work", WorkTotals) or WorkTotals()
    times = replace(
        run.times,
        steps_per_rank=work.steps,
        seconds=work.seconds,
        steady_seconds=work.steady_seconds,
        samples_per_second=record["samples_per_second"],
        disturbance=decode("disturbance", Disturbance),
        sample_seconds=per_rank.seconds,
        sample_quartiles=per_rank.quartiles,
        sample_errors=per_rank.errors,
        injected_seconds=per_rank.injected,
        core_waits=per_rank.core_waits,
    )
    factors = run.trial.factors
    if given := decode("report_settings", dict[str, Any]):
        factors = {**factors, **report_settings.read_known(given)}
    nodes = record["nodes"]
    if not nodes:  # an earlier schema lists only the hosts
        hosts = run.fabric != "virtual" and run.provenance.get("hosts")
        nodes = len(hosts.split(", ")) if hosts else run.trial.nodes
    return replace(
        run,
        trial=replace(run.trial, nodes=nodes, factors=factors),
        provenance=provenance,
        origin=msgspec.structs.replace(
            run.origin, oversubscribed=per_rank.oversubscribed
        ),
        times=times,
        traffic=replace(
            run.traffic, model_bytes=work.model_bytes, bytes_out=work.bytes_out
        ),
        marked=decode("markers", MarkerMetrics),
    )
