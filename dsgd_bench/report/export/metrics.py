"""Names and units of the run metrics exported to CSV, JSON and FOM lines.

Users' scripts parse these flat names, so they must stay stable even if the underlying
records change.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from dsgd_bench.analysis.legacy_runs import target_definition
from dsgd_bench.analysis.metrics.run_record import SPANS, RunMetrics


@dataclass(frozen=True)
class ExportedMetric:
    """One exported metric.

    Attributes
    ----------
    name, unit : str
        Public name and unit. The unit is empty for text and for identifiers.
    of : callable
        Returns the metric's value for a `RunMetrics`, or None if it is unavailable.
    """

    name: str
    unit: str
    of: Callable[[RunMetrics], Any]


def _span_fraction(span: str, row: RunMetrics) -> float | None:
    """Return the fraction of the workers' time spent in one time category."""
    return row.times.shares.get(span)


LOSS = ExportedMetric("loss", "1", lambda row: row.quality.loss)
LOSS_ERROR = ExportedMetric("loss_error", "1", lambda row: row.quality.loss_error)
ACCURACY = ExportedMetric("accuracy", "1", lambda row: row.quality.accuracy)
STALENESS = ExportedMetric("staleness_mean", "count", lambda row: row.staleness.mean)
BYTES = ExportedMetric("bytes_per_gradient", "byte", lambda row: row.traffic.bytes_out)
TARGET_RESOLUTION = ExportedMetric("target_gap", "s", lambda row: row.target.resolution)
FREE_AVERAGE = ExportedMetric(
    "free_average_time", "s", lambda row: row.target.free_average
)
ALL_REDUCE = ExportedMetric("final_all_reduce", "s", lambda row: row.target.all_reduce)
RULE = ExportedMetric("target_rule", "", lambda row: row.target.rule)
DEFINITION = ExportedMetric("target_definition", "", target_definition)

FOM_METRICS = (
    ExportedMetric("time_per_epoch", "s", lambda row: row.times.per_epoch),
    LOSS,
    LOSS_ERROR,
    ACCURACY,
    STALENESS,
    BYTES,
)
"""Metrics that are printed unchanged as FOM lines, if the run has them."""

MEDIAN_METRICS = (
    ExportedMetric("epochs_to_target", "1", lambda row: row.target.epochs),
    ExportedMetric("gradients", "count", lambda row: row.times.gradients),
    LOSS,
    LOSS_ERROR,
    ExportedMetric("excess", "1", lambda row: row.quality.excess),
    ExportedMetric("own_excess", "1", lambda row: row.quality.local_excess),
    ACCURACY,
    ExportedMetric("consensus_distance", "1", lambda row: row.quality.distance),
    STALENESS,
    ExportedMetric("loose_mean", "count", lambda row: row.staleness.loose_mean),
    ExportedMetric("age_mean", "count", lambda row: row.staleness.age_mean),
    ExportedMetric("blocked", "s", lambda row: row.times.blocked),
    ExportedMetric("overlapped", "s", lambda row: row.times.overlapped),
    ExportedMetric("energy", "J", lambda row: row.energy),
    BYTES,
    ExportedMetric("messages_per_step", "count", lambda row: row.traffic.messages),
    ExportedMetric(
        "exchanges_per_gradient", "count", lambda row: row.traffic.exchanges
    ),
    ExportedMetric("server_bytes_out", "byte", lambda row: row.traffic.server_out),
    ExportedMetric("server_bytes_in", "byte", lambda row: row.traffic.server_in),
    ExportedMetric("time_per_step", "s", lambda row: row.times.per_step),
    ExportedMetric("over_bound", "1", lambda row: row.ratio_to_bound),
    ExportedMetric("over_bare", "1", lambda row: row.ratio_to_raw_mpi),
    ExportedMetric("counted_bytes", "1", lambda row: row.traffic.nic_ratio),
)
"""Metrics exported as the median over a configuration's runs."""

TO_TARGET_METRICS = tuple(
    e for e in MEDIAN_METRICS if e.name in ("epochs_to_target", "energy")
)
"""The medians in which a run that missed its target counts as infinite."""

MAX_METRICS = (
    ExportedMetric("staleness_max", "count", lambda row: row.staleness.maximum),
    ExportedMetric("loose_max", "count", lambda row: row.staleness.loose_max),
    ExportedMetric("age_max", "count", lambda row: row.staleness.age_max),
    ExportedMetric("distance_max", "1", lambda row: row.quality.max_distance),
    ExportedMetric("weight_max", "1", lambda row: row.weights.maximum),
)
"""Metrics exported as the maximum over a configuration's runs."""

RUN_METRICS = (
    ExportedMetric("trial_id", "", lambda row: row.trial.id),
    ExportedMetric("slow_factor", "1", lambda row: row.trial.slow_factor),
    ExportedMetric("ranks", "", lambda row: row.trial.ranks),
    ExportedMetric("servers", "", lambda row: row.trial.servers),
    ExportedMetric("repeat", "", lambda row: row.trial.repeat),
    ExportedMetric("seed", "", lambda row: row.trial.seed),
    ExportedMetric("status", "", lambda row: row.status),
    ExportedMetric("reason", "", lambda row: row.reason),
    ExportedMetric("fabric", "", lambda row: row.fabric),
    ExportedMetric("model_bytes", "byte", lambda row: row.traffic.model_bytes),
    ExportedMetric("time_to_target", "s", lambda row: row.target.seconds),
    ExportedMetric("epochs_to_target", "1", lambda row: row.target.epochs),
    TARGET_RESOLUTION,
    ExportedMetric("time_per_epoch", "s", lambda row: row.times.per_epoch),
    *(ExportedMetric(span, "1", partial(_span_fraction, span)) for span in SPANS),
    ExportedMetric("overlapped", "s", lambda row: row.times.overlapped),
    ExportedMetric("blocked", "s", lambda row: row.times.blocked),
    ExportedMetric("energy", "J", lambda row: row.energy),
    ExportedMetric("worst_rank", "1", lambda row: row.times.worst_rank),
    ExportedMetric("waited_for", "1", lambda row: row.times.waited_for),
    ExportedMetric("staleness_mean", "count", lambda row: row.staleness.mean),
    ExportedMetric("staleness_max", "count", lambda row: row.staleness.maximum),
    ExportedMetric("loose_mean", "count", lambda row: row.staleness.loose_mean),
    ExportedMetric("loose_max", "count", lambda row: row.staleness.loose_max),
    ExportedMetric("age_mean", "count", lambda row: row.staleness.age_mean),
    ExportedMetric("age_max", "count", lambda row: row.staleness.age_max),
    ExportedMetric("weight_min", "1", lambda row: row.weights.minimum),
    ExportedMetric("weight_max", "1", lambda row: row.weights.maximum),
    ExportedMetric("weight_total", "1", lambda row: row.weights.sum_error),
    ExportedMetric("loss", "1", lambda row: row.quality.loss),
    ExportedMetric("loss_error", "1", lambda row: row.quality.loss_error),
    ExportedMetric("accuracy", "1", lambda row: row.quality.accuracy),
    ExportedMetric("consensus_distance", "1", lambda row: row.quality.distance),
    ExportedMetric("distance_max", "1", lambda row: row.quality.max_distance),
    ExportedMetric("excess", "1", lambda row: row.quality.excess),
    ExportedMetric("own_excess", "1", lambda row: row.quality.local_excess),
    ExportedMetric("bytes_per_gradient", "byte", lambda row: row.traffic.bytes_out),
    ExportedMetric("messages_per_step", "count", lambda row: row.traffic.messages),
    ExportedMetric("server_bytes_out", "byte", lambda row: row.traffic.server_out),
    ExportedMetric("server_bytes_in", "byte", lambda row: row.traffic.server_in),
    ExportedMetric(
        "exchanges_per_gradient", "count", lambda row: row.traffic.exchanges
    ),
    ExportedMetric("time_per_step", "s", lambda row: row.times.per_step),
    ExportedMetric("links", "", lambda row: row.limits.links),
    ExportedMetric("counted_bytes", "1", lambda row: row.traffic.nic_ratio),
    ExportedMetric("interruptions", "count", lambda row: row.interruptions),
    FREE_AVERAGE,
    ALL_REDUCE,
    RULE,
    DEFINITION,
)
"""Scalar values exported for each individual run, in addition to its settings."""

JSON_ONLY_FIELDS: Mapping[str, Callable[[RunMetrics], Any]] = {
    "slow": lambda row: row.trial.slow,
    "seconds": lambda row: row.times.seconds,
    "steps_per_rank": lambda row: row.times.steps_per_rank,
    "waiting_per_rank": lambda row: row.times.waiting_per_rank,
    "staleness_per_rank": lambda row: row.staleness.per_rank,
    "bound": lambda row: (
        msgspec.structs.asdict(row.limits.bound) if row.limits.bound else None
    ),
    "provenance": lambda row: row.provenance,
    "progress": lambda row: row.progress,
}
"""Lists and mappings that only the JSON export includes for each run."""
