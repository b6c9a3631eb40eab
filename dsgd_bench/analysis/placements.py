"""Separation of runs that had the same ranks on different numbers of nodes."""

from collections.abc import Sequence
from dataclasses import replace

from dsgd_bench.analysis.labels import PLACEMENT_KEY
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.io.phrases import inflect


def separate_placements(rows: Sequence[RunMetrics]) -> list[RunMetrics]:
    """Add `PLACEMENT_KEY` to measured runs if a rank count has several node counts.

    Runs are pooled and compared only if their settings are equal. The value is the
    ranks per node, so that a sweep over nodes stays one sweep.
    """
    sizes = {(row.trial.ranks, row.trial.nodes) for row in rows if _is_placed(row)}
    if len(sizes) == len({ranks for ranks, _ in sizes}):
        return list(rows)
    return [_with_placement(row) if _is_placed(row) else row for row in rows]


def _is_placed(row: RunMetrics) -> bool:
    """Return whether a run's nodes are known, and not a setting of its network."""
    return row.fabric != "virtual" and row.trial.nodes > 0


def _with_placement(row: RunMetrics) -> RunMetrics:
    per_node = row.trial.ranks / row.trial.nodes
    text = f"{per_node:.4g} {inflect('rank', per_node)} per node"
    factors = {**row.trial.factors, PLACEMENT_KEY: text}
    return replace(row, trial=replace(row.trial, factors=factors))
