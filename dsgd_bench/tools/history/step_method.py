"""Comparison of the step times of ``--timing-only``."""

from collections.abc import Hashable, Sequence
from dataclasses import replace

from dsgd_bench.analysis.aggregation import RunGroup, pair_by_repeat
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.stats.paired import CensoredTime, compare_pairs
from dsgd_bench.analysis.sweep_rows import choose_fastest
from dsgd_bench.tools.history.regressions import TimeChange
from dsgd_bench.tools.history.sweep_pairing import identify_row
from dsgd_bench.tools.history.time_method import (
    GroupPairs,
    TimeMethod,
    describe_hardware,
)


class StepMethod(TimeMethod):
    """Comparison of each row's fastest form, with intervals from the steps of a run."""

    def applies_to(self, run: RunMetrics) -> bool:
        return run.trial.is_timing_only

    def select(self, groups: Sequence[RunGroup]) -> Sequence[RunGroup]:
        def identify(run: RunMetrics) -> Hashable:
            return identify_row(run), run.trial.nodes, *describe_hardware(run).values()

        return list(choose_fastest(groups, identify).values())

    def compare(self, pairs: GroupPairs) -> list[TimeChange]:
        """Pair the blocks of steps, which have the same delays on both sides."""
        changes = []
        for old, new in pairs:
            times = []
            for later, earlier in pair_by_repeat(new.runs, old.runs, lambda x: x.times):
                blocks = [*zip(later.block_paces, earlier.block_paces, strict=False)]
                # An archive has only the time of the whole run.
                for x, y in blocks or [(later.per_epoch or 0, earlier.per_epoch or 0)]:
                    times.append((CensoredTime(x), CensoredTime(y)))
            paired = compare_pairs(times, comparisons=len(pairs))
            ratio = paired.ratio if paired else None
            if ratio and old.time_per_epoch and new.time_per_epoch:
                # The blocks give only the width: their geometric mean would count a
                # short block as much as a long one.
                value = new.time_per_epoch.value / old.time_per_epoch.value
                low, high = (x / ratio.value * value for x in (ratio.low, ratio.high))
                ratio = replace(ratio, value=value, low=low, high=high)
            changes.append(TimeChange(old, new, False, ratio))
        return changes
