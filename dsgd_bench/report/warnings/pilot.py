"""Warnings about a weak target, and about learning rates that were not searched."""

import math
from collections.abc import Iterator, Sequence

from dsgd_bench.algorithms import BASELINE
from dsgd_bench.analysis.comparison import ConfigSummary, split_by_condition
from dsgd_bench.analysis.display_names import name_kind
from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.config.cells.resolve import LATE_TARGET_STEPS, MAX_EARLY_RANKS
from dsgd_bench.config.learning_rate import scaling_rule
from dsgd_bench.config.rate_scaling import ADAM_KINDS
from dsgd_bench.io.escape import printable
from dsgd_bench.io.phrases import inflect, join_names, pluralize
from dsgd_bench.report.collect import CollectedTrials
from dsgd_bench.trace import pilot_record

MIN_LATE_STEPS = 1000
"""Fewer steps to the target count as early on more than `MAX_EARLY_RANKS` ranks."""

EARLY_ERROR = 1.4
"""The most by which a target after 160 steps has overstated the speedup of a small
language model on 32 ranks, compared with one after 1,600."""

MIN_RATE_RATIO = 1.05
"""A rival's learning rate counts as higher from this multiple of all-reduce's."""


def check_early_target(collected: CollectedTrials) -> Iterator[str]:
    """Warn if a workload's pilot does not suit its trials on more than 8 ranks."""
    trials = [
        run.trial
        for run in collected.rows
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
    steps = max(
        (x.target_steps for x in fitting if x.target_loss is not None), default=0
    )
    if 0 < steps < MIN_LATE_STEPS:
        yield (
            f"The target is the loss after only {steps} steps, which on {ranks} ranks"
            f" can overstate a speedup {EARLY_ERROR} times: add --target-steps"
            f" {LATE_TARGET_STEPS}."
        )


def check_plateau(collected: CollectedTrials) -> Iterator[str]:
    """Warn if the pilot's seeds have shown that its target lies on a plateau."""
    targets = {
        run.trial.factors.get("measure.target.loss")
        for run in collected.rows
        if run.trial.origins.get("target") == "pilot"
    }
    records = pilot_record.read_all(collected.folder) if targets else ()
    if any(x.is_on_plateau and x.target_loss in targets for x in records):
        yield pilot_record.PLATEAU_WARNING


def check_failed_searches(collected: CollectedTrials) -> Iterator[str]:
    """Name each algorithm whose search or check of the learning rate has failed."""
    trials = [x.trial for x in collected.rows if x.trial.origins.get("rate") == "pilot"]
    records = pilot_record.read_all(collected.folder) if trials else ()
    failures = [failure for record in records for failure in record.failures]
    reasons: dict[tuple[str, int], str] = {}
    for trial in trials:
        if trial.choice and trial.choice.role:  # it takes nothing from those searches
            search = trial.choice.search
            key = trial.algorithm, trial.ranks
            if search and search.failure:
                reasons[key] = search.failure
            elif search and not search.has_reached_target:
                reasons[key] = pilot_record.MISSED_TARGET
            continue
        target = trial.factors.get("measure.target.loss")
        for failure in failures:
            if (failure.kind, failure.target_loss) == (trial.algorithm, target):
                reasons[failure.kind, failure.ranks] = failure.reason
    for (kind, ranks), reason in reasons.items():
        remedy = "Remove the cause, and repeat the command."
        if reason == pilot_record.MISSED_TARGET:
            remedy = "Try an easier target, or a larger study.budget."
        yield printable(
            f"The search of the learning rate of {name_kind(kind)} on"
            f" {pluralize(ranks, 'rank')} failed, so it may be faster than it seems."
            f" The reason is that {reason.rstrip('.')}. {remedy}"
        )


def check_multiplied_rate(configs: Sequence[ConfigSummary]) -> Iterator[str]:
    """Warn if a rival got a multiple of a written rate, and all-reduce did not."""
    favored: list[tuple[float, float, ConfigSummary]] = []
    for members in split_by_condition(configs).values():
        baselines = [config.trial for config in members if config.trial.is_all_reduce]
        for config in members:
            factor = _find_rate_factor(config.trial)
            if not (baselines and config.can_win and factor > 1):
                continue
            ratio = _compare_applied_rates(config.trial, baselines)
            if ratio > MIN_RATE_RATIO:
                rate = factor * config.trial.factors["optimizer.lr"]
                favored.append((rate, ratio, config))
    if not favored:
        return
    rate, ratio, config = max(favored, key=lambda entry: entry[:2])
    trial = config.trial
    yield (
        f"On {trial.ranks} ranks, the written learning rate"
        f" {trial.factors['optimizer.lr']:g} gave {config.name} {ratio:.3g} times the"
        " rate of all-reduce, which may explain a lead: to give all-reduce that rate,"
        " repeat the command without --algorithms, with"
        f" --set algorithm.kind={BASELINE} --set algorithm.optimizer.lr={rate:.3g}"
    )


def _compare_applied_rates(rival: TrialInfo, baselines: Sequence[TrialInfo]) -> float:
    """Return a rival's rate over all-reduce's, if possible at the same accumulation."""
    alike = [trial for trial in baselines if trial.accumulation == rival.accumulation]
    rates = [x.training.optimizer.lr for x in alike or baselines if x.training]
    highest = max(rates, default=0.0)
    return rival.training.optimizer.lr / highest if rival.training and highest else 1.0


def _find_rate_factor(trial: TrialInfo) -> float:
    """Return the multiple of all-reduce's rate that a written rate gives a trial."""
    factors = trial.factors
    if trial.origins.get("rate") != "written" or factors["optimizer.scaling"] != "auto":
        return 1.0
    if not (factors["optimizer.kind"] in ADAM_KINDS or factors.get("optimizer.family")):
        return 1.0
    workers = trial.ranks // trial.ranks_per_worker - trial.servers
    rule = scaling_rule(
        trial.algorithm, "adamw", workers, settings=trial.settings, facts=trial.facts
    )
    return math.sqrt(rule.local_adams)


def check_unsearched_period(collected: CollectedTrials) -> Iterator[str]:
    """Name the algorithms with local steps, whose period the pilot does not search."""
    names = {
        name_kind(run.trial.algorithm)
        for run in collected.rows
        if (run.trial.factors.get("algorithm.every") or 1) > 1
        and run.trial.origins.get("rate") == "pilot"
    }
    if names:
        yield (
            f"The pilot has not searched the {inflect('period', len(names))} of local"
            f" steps of {join_names(sorted(names))}, and another may be faster:"
            " sweep algorithm.every, or add --tune."
        )
