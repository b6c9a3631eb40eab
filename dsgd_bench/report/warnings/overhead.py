"""Warnings about timed work that is not training: snapshots and compilation.

The answer prints only a warning's first sentence, which therefore has the remedy.
"""

from collections.abc import Iterator, Sequence

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.display_names import name_kind
from dsgd_bench.analysis.metrics.run_record import RunMetrics, span_fractions
from dsgd_bench.report.tables.numbers import format_percent

MAX_SNAPSHOT_FRACTION = 0.05
"""Largest fraction of the time to target that snapshots may take without a warning."""


def check_snapshot_time(configs: Sequence[ConfigSummary]) -> Iterator[str]:
    """Warn if snapshots took over 5 % of an algorithm's time to target."""
    affected = []
    for config in configs:
        fraction = config.group.median(find_snapshot_fraction)
        if fraction and fraction > MAX_SNAPSHOT_FRACTION and not config.is_control:
            affected.append((fraction, config))
    if not affected:
        return
    fraction, worst = max(affected, key=lambda pair: pair[0])
    remedy = "lower measure.snapshots"
    if worst.trial.factors.get("measure.average_window"):
        remedy += ", or set measure.average_window = 0"
    yield (
        f"Snapshots took up to {format_percent(fraction)} % of the time to target"
        f" ({worst.name}), which can change the speedups: {remedy}. Your own training"
        " would not take them. A harder target also lowers their share."
    )


def find_snapshot_fraction(run: RunMetrics) -> float | None:
    """Return the snapshots' fraction of the time to target; None for a miss."""
    return span_fractions(run.times.seconds_to_target).get("snapshot")


def check_compilations(runs: Sequence[RunMetrics]) -> Iterator[str]:
    """Warn if torch.compile compiled a model again in a timed step."""
    affected = [run for run in runs if run.times.compilations]
    if not affected:
        return
    names = sorted({name_kind(run.trial.algorithm) for run in affected})
    yield (
        f"The times of {len(affected)} of {len(runs)} runs ({', '.join(names)}) include"
        " a recompilation by torch.compile: pad all batches to one shape, or pass"
        " dynamic=True. Later trials in the same process reuse the compiled code, so"
        " this can change the ranking. TORCH_LOGS=recompiles shows the cause."
    )
