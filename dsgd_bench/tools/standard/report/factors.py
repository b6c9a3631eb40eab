"""The sample factors of version 1, which come from measurements on other models."""

from collections.abc import Mapping
from dataclasses import replace
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.stats.medians import Interval
from dsgd_bench.tools.standard.advice.grid import GridEntry, median_throughput
from dsgd_bench.tools.standard.advice.rows import find_form
from dsgd_bench.tools.standard.hours.prediction import FAILED
from dsgd_bench.trace.reader import open_trace

if TYPE_CHECKING:
    from dsgd_bench.tools.sample_factors.factor import Factor, Unknown

CONTROL = "control"

MAX_FACTOR = 1e6
"""Lower end of the factor of an algorithm that diverged in a milder regime."""


class FactorLookup:
    """The assessment of configurations by their throughput and a measured factor."""

    def __init__(self, traces: Mapping[str, Path]) -> None:
        from dsgd_bench.tools.sample_factors.evidence import (
            Evidence,  # other reports omit it
        )

        self._evidence: Evidence = Evidence()
        self._traces = traces

    def assess(self, config: ConfigSummary) -> GridEntry:
        """Return a configuration's entry, whose cost is seconds per useful sample."""
        from dsgd_bench.tools.sample_factors.factor import Factor

        group, trial = config.group, config.group.first.trial
        runs = tuple(run for run in group.runs if run.times.samples_per_second)
        entry = GridEntry(find_form(trial), median_throughput(group), config, runs=runs)
        if not runs:
            return replace(entry, status=FAILED, reason="no trial finished")
        if config.is_control:
            return replace(
                entry, status=CONTROL, reason="its workers never communicate"
            )
        is_builtin = trial.facts is not None and trial.facts.name == trial.algorithm
        is_exact = is_builtin and self._evidence.is_exact(
            trial.algorithm, trial.settings
        )
        if is_exact or trial.ranks == 1:
            return _with_factor(entry, Interval(1.0, 1.0, 1.0))
        found = self._look_up(group) if is_builtin else None
        if not isinstance(found, Factor):
            least = min(max(1.0, found.at_least), MAX_FACTOR) if found else 1.0
            entry = replace(entry, is_estimate=False)
            return _with_factor(entry, Interval(inf, least, inf))
        entry = replace(entry, is_estimate=not found.is_bound, remark=found.source)
        return _with_factor(entry, Interval(found.value, found.low, found.high))

    def _look_up(self, group: RunGroup) -> "Factor | Unknown":
        from dsgd_bench.tools.sample_factors import regime

        trial = group.first.trial
        ids = (run.trial.id for run in group.runs if run.trial.id in self._traces)
        regimes = [
            regime.measure_regime(
                trace.trial,
                {name: trace[name] for name in regime.VARIABLES},
                trace.model_bytes,
            )
            for trace in (open_trace(self._traces[name]) for name in ids)
        ]
        return self._evidence.factor(
            trial.algorithm, trial.settings, trial.workers, regime.mean_regime(regimes)
        )


def _with_factor(entry: GridEntry, factor: Interval) -> GridEntry:
    cost = Interval(*(each / entry.rate for each in factor))
    return replace(entry, factor=factor, cost=cost)
