"""Names and units of the run metrics exported to CSV, JSON and FOM lines.

Users' scripts parse these flat names, so they must stay stable even if the underlying
records change.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from dsgd_bench.analysis.definitions import definition
from dsgd_bench.analysis.metrics.run_record import SPANS, Row


@dataclass(frozen=True)
class Exported:
    """One exported metric.

    Attributes
    ----------
    name, unit : str
        Public name and unit. The unit is empty for text and for identifiers.
    of : callable
        Returns the metric's value for a `Row`, or None if it is unavailable.
    """

    name: str
    unit: str
    of: Callable[[Row], Any]


def _share(span: str, row: Row) -> float | None:
    """Return the fraction of the workers' time spent in one time category."""
    return row.times.shares.get(span)


LOSS = Exported("loss", "1", lambda row: row.quality.loss)
LOSS_ERROR = Exported("loss_error", "1", lambda row: row.quality.loss_error)
ACCURACY = Exported("accuracy", "1", lambda row: row.quality.accuracy)
STALENESS = Exported("staleness_mean", "count", lambda row: row.staleness.mean)
BYTES = Exported("bytes_per_gradient", "byte", lambda row: row.traffic.bytes_out)
GAP = Exported("target_gap", "s", lambda row: row.target.gap)
FREE_AVERAGE = Exported("free_average_time", "s", lambda row: row.target.free_average)
ALL_REDUCE = Exported("final_all_reduce", "s", lambda row: row.target.all_reduce)
RULE = Exported("target_rule", "", lambda row: row.target.rule)
DEFINITION = Exported("target_definition", "", definition)

FIGURES = (
    Exported("time_per_epoch", "s", lambda row: row.times.per_epoch),
    LOSS,
    LOSS_ERROR,
    ACCURACY,
    STALENESS,
    BYTES,
)
"""Metrics that are printed unchanged as FOM lines, if the run has them."""

MEDIANS = (
    Exported("epochs_to_target", "1", lambda row: row.target.epochs),
    Exported("gradients", "count", lambda row: row.times.gradients),
    LOSS,
    LOSS_ERROR,
    Exported("excess", "1", lambda row: row.quality.excess),
    Exported("own_excess", "1", lambda row: row.quality.own_excess),
    ACCURACY,
    Exported("consensus_distance", "1", lambda row: row.quality.distance),
    STALENESS,
    Exported("loose_mean", "count", lambda row: row.staleness.loose_mean),
    Exported("age_mean", "count", lambda row: row.staleness.age_mean),
    Exported("blocked", "s", lambda row: row.times.blocked),
    Exported("overlapped", "s", lambda row: row.times.overlapped),
    Exported("energy", "J", lambda row: row.energy),
    BYTES,
    Exported("messages_per_step", "count", lambda row: row.traffic.messages),
    Exported("exchanges_per_gradient", "count", lambda row: row.traffic.exchanges),
    Exported("server_bytes_out", "byte", lambda row: row.traffic.server_out),
    Exported("server_bytes_in", "byte", lambda row: row.traffic.server_in),
    Exported("time_per_step", "s", lambda row: row.times.per_step),
    Exported("over_bound", "1", lambda row: row.over_bound),
    Exported("over_bare", "1", lambda row: row.over_bare),
    Exported("counted_bytes", "1", lambda row: row.traffic.counted),
)
"""Metrics exported as the median over a configuration's runs."""

TO_TARGET = tuple(e for e in MEDIANS if e.name in ("epochs_to_target", "energy"))
"""The medians in which a run that missed its target counts as infinite."""

MAXIMA = (
    Exported("staleness_max", "count", lambda row: row.staleness.largest),
    Exported("loose_max", "count", lambda row: row.staleness.loose_largest),
    Exported("age_max", "count", lambda row: row.staleness.age_largest),
    Exported("distance_max", "1", lambda row: row.quality.widest),
    Exported("weight_max", "1", lambda row: row.weights.most),
)
"""Metrics exported as the maximum over a configuration's runs."""

RUN = (
    Exported("trial_id", "", lambda row: row.trial.id),
    Exported("slow_factor", "1", lambda row: row.trial.slow_factor),
    Exported("ranks", "", lambda row: row.trial.ranks),
    Exported("servers", "", lambda row: row.trial.servers),
    Exported("repeat", "", lambda row: row.trial.repeat),
    Exported("seed", "", lambda row: row.trial.seed),
    Exported("status", "", lambda row: row.status),
    Exported("reason", "", lambda row: row.reason),
    Exported("fabric", "", lambda row: row.fabric),
    Exported("model_bytes", "byte", lambda row: row.traffic.model_bytes),
    Exported("time_to_target", "s", lambda row: row.target.seconds),
    Exported("epochs_to_target", "1", lambda row: row.target.epochs),
    GAP,
    Exported("time_per_epoch", "s", lambda row: row.times.per_epoch),
    *(Exported(span, "1", partial(_share, span)) for span in SPANS),
    Exported("overlapped", "s", lambda row: row.times.overlapped),
    Exported("blocked", "s", lambda row: row.times.blocked),
    Exported("energy", "J", lambda row: row.energy),
    Exported("worst_rank", "1", lambda row: row.times.worst_rank),
    Exported("waited_for", "1", lambda row: row.times.waited_for),
    Exported("staleness_mean", "count", lambda row: row.staleness.mean),
    Exported("staleness_max", "count", lambda row: row.staleness.largest),
    Exported("loose_mean", "count", lambda row: row.staleness.loose_mean),
    Exported("loose_max", "count", lambda row: row.staleness.loose_largest),
    Exported("age_mean", "count", lambda row: row.staleness.age_mean),
    Exported("age_max", "count", lambda row: row.staleness.age_largest),
    Exported("weight_min", "1", lambda row: row.weights.least),
    Exported("weight_max", "1", lambda row: row.weights.most),
    Exported("weight_total", "1", lambda row: row.weights.departure),
    Exported("loss", "1", lambda row: row.quality.loss),
    Exported("loss_error", "1", lambda row: row.quality.loss_error),
    Exported("accuracy", "1", lambda row: row.quality.accuracy),
    Exported("consensus_distance", "1", lambda row: row.quality.distance),
    Exported("distance_max", "1", lambda row: row.quality.widest),
    Exported("excess", "1", lambda row: row.quality.excess),
    Exported("own_excess", "1", lambda row: row.quality.own_excess),
    Exported("bytes_per_gradient", "byte", lambda row: row.traffic.bytes_out),
    Exported("messages_per_step", "count", lambda row: row.traffic.messages),
    Exported("server_bytes_out", "byte", lambda row: row.traffic.server_out),
    Exported("server_bytes_in", "byte", lambda row: row.traffic.server_in),
    Exported("exchanges_per_gradient", "count", lambda row: row.traffic.exchanges),
    Exported("time_per_step", "s", lambda row: row.times.per_step),
    Exported("links", "", lambda row: row.limits.links),
    Exported("counted_bytes", "1", lambda row: row.traffic.counted),
    Exported("interruptions", "count", lambda row: row.interruptions),
    FREE_AVERAGE,
    ALL_REDUCE,
    RULE,
    DEFINITION,
)
"""Scalar values exported for each individual run, in addition to its settings."""

PARTS: Mapping[str, Callable[[Row], Any]] = {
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
