"""Warnings about a pilot's limits: an early target, and an unsearched period."""

from collections.abc import Iterator

from dsgd_bench.analysis.display_names import name_kind
from dsgd_bench.config.cells.resolve import LATE_TARGET_STEPS, MAX_EARLY_RANKS
from dsgd_bench.io.phrases import inflect, join_names
from dsgd_bench.report.collect import CollectedTrials
from dsgd_bench.trace import pilot_record

MIN_LATE_STEPS = 1000
"""Fewer steps to the target count as early on more than `MAX_EARLY_RANKS` ranks."""

EARLY_ERROR = 1.4
"""The most by which a target after 160 steps has overstated the speedup of a small
language model on 32 ranks, compared with one after 1,600."""


def check_early_target(collected: CollectedTrials) -> Iterator[str]:
    """Warn if a workload's pilot does not suit its trials on more than 8 ranks."""
    trials = [
        run.trial
        for run in collected.runs
        if run.trial.ranks > MAX_EARLY_RANKS
        and run.trial.factors.get("problem.kind") == "torch"
        and "pilot" in run.trial.origins.values()
    ]
    if not trials:
        return
    ranks = max(trial.ranks for trial in trials)
    targets = {trial.factors.get("measure.target.loss") for trial in trials}
    records = list(pilot_record.read_all(collected.folder))
    fitting = [x for x in records if x.target_loss in targets - {None}]
    if not fitting:  # the target is written
        fitting = [x for x in records if x.target_loss is None and x.lr]
    if fitting and not any(record.target_steps for record in fitting):
        yield (
            "This folder's pilot is from an earlier release, whose target is early and"
            f" whose rates can be several times too high on {ranks} ranks: use a new"
            " folder (--results), whose target --target-steps sets."
        )
        return
    steps = max(
        (x.target_steps for x in fitting if x.target_loss is not None), default=0
    )
    if 0 < steps < MIN_LATE_STEPS:
        yield (
            f"The target is the loss after only {steps} steps, which on {ranks} ranks"
            f" can overstate a speedup {EARLY_ERROR} times: add --target-steps"
            f" {LATE_TARGET_STEPS}."
        )


def check_unsearched_period(collected: CollectedTrials) -> Iterator[str]:
    """Name the algorithms with local steps, whose period the pilot does not search."""
    names = {
        name_kind(run.trial.algorithm)
        for run in collected.runs
        if (run.trial.factors.get("algorithm.every") or 1) > 1
        and run.trial.origins.get("rate") == "pilot"
    }
    if names:
        yield (
            f"The pilot has not searched the {inflect('period', len(names))} of local"
            f" steps of {join_names(sorted(names))}, and another may be faster:"
            " sweep algorithm.every, or add --tune."
        )
