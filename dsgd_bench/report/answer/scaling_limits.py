"""The size at which an algorithm stops scaling, and the reason."""

from collections.abc import Sequence
from math import inf, sqrt

from dsgd_bench.analysis.metrics.link_load import achieved_bandwidth, link_rate
from dsgd_bench.analysis.size_sweeps import global_batch
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.report.answer.grid import FAILED, describe_outcome
from dsgd_bench.report.answer.scaling import Point, Scaling
from dsgd_bench.report.answer.verdict_reason import ACTIVITIES, describe_failure
from dsgd_bench.report.tables.numbers import format_percent

FULL_LINK = 0.85
"""Fraction of its rate from which a link counts as saturated."""

RULE = "twice the {}s are less than 1.4 times as fast"
"""The rule of `find_limit` in words."""


def _list_evidence(points: Sequence[Point]) -> list[Point]:
    """Return the points without crashes, and without runs that a race cut short."""
    evidence: list[Point] = []
    for point in points:
        config = point.config
        is_miss = describe_outcome(config) != FAILED and not config.group.is_raced
        if point.seconds or (is_miss and evidence):
            evidence.append(point)
    return evidence


def find_limit(points: Sequence[Point]) -> Point | None:
    """Return the point after which k times the size always gains less than sqrt(k)."""
    evidence, limit = _list_evidence(points), None
    for index in reversed(range(1, len(evidence))):
        small, large = evidence[index - 1], evidence[index]
        least_gain = sqrt(large.size / small.size)
        if large.seconds and (small.seconds or inf) / large.seconds >= least_gain:
            break
        limit = small
    return limit


def describe_limit(scaling: Scaling, points: Sequence[Point]) -> str:
    """Return where a curve stops scaling and why, as a verb phrase; may be empty."""
    evidence = _list_evidence(points)
    if len(evidence) < 2:
        return ""
    last, unit = evidence[-1], points[0].column.unit
    if limit := find_limit(points):
        larger, clauses = [point for point in evidence if point.size > limit.size], []
        if timed := [point for point in larger if point.seconds]:
            clauses.append(f"on {timed[-1].size}, it {_explain_loss(limit, timed[-1])}")
        if missed := next((point for point in larger if not point.seconds), None):
            clauses.append(f"on {missed.size}, it {describe_failure(missed.config)}")
        return f"stops scaling at {pluralize(limit.size, unit)}: {'; '.join(clauses)}"
    text = f"still scales at {pluralize(last.size, unit)}"
    if efficiency := scaling.efficiency(last):
        text += f", with a parallel efficiency of {format_percent(efficiency)} %"
    return text


def _explain_loss(small: Point, large: Point) -> str:
    """Return the main factors of the lost efficiency: samples, speed, or both."""
    if not (small.seconds and large.seconds and small.throughput and large.throughput):
        return "gains little"
    before, after = small.config.trial, large.config.trial
    samples = large.seconds * large.throughput / (small.seconds * small.throughput)
    more_samples = f"needs {samples:.1f} times as many samples to the target"
    if (growth := global_batch(after) / global_batch(before)) > 1:
        more_samples += f", with {growth:.3g} times the global batch"

    slowdown = small.throughput / small.size / (large.throughput / large.size)
    less_speed = (
        f"processes {format_percent(1 - 1 / slowdown)} % fewer samples/s per"
        f" {large.column.unit}, {_explain_slowdown(small, large)}"
    )

    minor, major = sorted([(samples, more_samples), (slowdown, less_speed)])
    text = f"{major[1]}, and {minor[1]}" if minor[0] ** 3 > major[0] else major[1]
    if after.accumulation != before.accumulation:
        batches = f"{after.accumulation} instead of {before.accumulation} batches"
        purpose = "to send less, " if after.accumulation > before.accumulation else ""
        text += f" ({purpose}it accumulates {batches} per step)"
    return text


def _explain_slowdown(small: Point, large: Point) -> str:
    """Return the saturated links, or else the activity whose share grew most."""
    group, before = large.config.group, small.config.group.shares
    bandwidth, rate = group.median(achieved_bandwidth), link_rate(group.first)
    if bandwidth and rate and bandwidth > FULL_LINK * rate:
        return "since its links are saturated"
    activities, shares = ACTIVITIES | {"waiting": "waiting for others"}, group.shares
    span = max(activities, key=lambda x: shares.get(x, 0.0) - before.get(x, 0.0))
    share = format_percent(shares.get(span))
    return f"spending {share} % of the time {activities[span]}"
