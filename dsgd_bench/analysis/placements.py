"""Separation of runs that had the same ranks on different numbers of nodes."""

from collections.abc import Sequence
from dataclasses import replace

from dsgd_bench.analysis.labels import PLACEMENT_KEY
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.io.phrases import inflect


def separate_placements(runs: Sequence[RunMetrics]) -> list[RunMetrics]:
    """Add `PLACEMENT_KEY` to measured runs if a rank count has several node counts.

    Runs are pooled and compared only if their settings are equal. The value is the
    ranks per node, so that a sweep over nodes stays one sweep.
    """
    sizes = {(run.trial.ranks, run.trial.nodes) for run in runs if _is_placed(run)}
    if len(sizes) == len({ranks for ranks, _ in sizes}):
        return list(runs)
    return [_with_placement(run) if _is_placed(run) else run for run in runs]


def _is_placed(run: RunMetrics) -> bool:
    """Return whether a run's nodes are known, and not a setting of its network."""
    return run.fabric != "virtual" and run.trial.nodes > 0


def _with_placement(run: RunMetrics) -> RunMetrics:
    per_node = run.trial.ranks / run.trial.nodes
    text = f"{per_node:.4g} {inflect('rank', per_node)} per node"
    factors = {**run.trial.factors, PLACEMENT_KEY: text}
    return replace(run, trial=replace(run.trial, factors=factors))
