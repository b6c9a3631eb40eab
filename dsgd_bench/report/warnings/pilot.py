"""Warnings about a weak target, and about rows that a sweep could not train."""

from collections.abc import Iterator, Sequence

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.display_names import name_kind
from dsgd_bench.config.cells.resolve import LATE_TARGET_STEPS, MAX_EARLY_RANKS
from dsgd_bench.io.escape import printable
from dsgd_bench.io.omission_reason import FAILURE_CAUSE
from dsgd_bench.report.answer.omitted_rows import list_untrained_rows
from dsgd_bench.report.collect import CollectedTrials

MIN_LATE_BATCHES = 1000 * MAX_EARLY_RANKS
"""A target is early if all-reduce needs fewer batches, summed over the ranks."""

EARLY_ERROR = 1.4
"""The most by which a target after 160 steps has overstated the speedup of a small
language model on 32 ranks, compared with one after 1,600."""


def check_early_target(configs: Sequence[ConfigSummary]) -> Iterator[str]:
    """Warn if a workload's target is too early for its trials on more than 8 ranks."""
    needs = []
    for config in configs:
        trial = config.trial
        is_workload = trial.factors.get("problem.kind") == "torch"
        has_pilot = trial.origins.get("target") == "pilot"
        steps = config.group.median(lambda run: run.target.steps)
        if is_workload and has_pilot and trial.is_all_reduce and steps:
            needs.append((trial.ranks, steps * trial.accumulation))
    # The slowest form counts, so that a lucky one causes no warning.
    ranks, steps = max(needs, default=(0, 0.0))
    if ranks > MAX_EARLY_RANKS and ranks * steps < MIN_LATE_BATCHES:
        yield (
            f"All-reduce reaches the target after only {steps:.0f} batches per rank,"
            f" which on {ranks} ranks can overstate a speedup {EARLY_ERROR} times: add"
            f" --target-steps {LATE_TARGET_STEPS}."
        )


def check_crashed_rivals(collected: CollectedTrials) -> Iterator[str]:
    """Name the rivals that a sweep has left out, because they never finished a run."""
    reasons = {}
    for trial, reason in list_untrained_rows(collected.omitted):
        if reason.cause == FAILURE_CAUSE:
            reasons[name_kind(trial.algorithm.kind)] = reason.detail.rstrip(".")
    for name, detail in sorted(reasons.items()):
        yield printable(
            f"{name} is left out, because {detail}. It may be faster than the others:"
            " remove the cause, and repeat the command."
        )
