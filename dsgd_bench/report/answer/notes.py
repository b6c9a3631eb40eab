"""The paragraphs below the table of times: causes, scaling, misses and repeats."""

import decimal
from collections.abc import Sequence
from math import inf, isfinite

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.stats.medians import MIN_RUNS
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.io.phrases import inflect, pluralize
from dsgd_bench.report.answer.grid import Standing, find_undisturbed
from dsgd_bench.report.answer.lead import join_algorithms
from dsgd_bench.report.answer.table import MISSED, describe_miss
from dsgd_bench.report.answer.verdict import Certainty
from dsgd_bench.report.answer.verdict_reason import MIN_RATIO, find_cause
from dsgd_bench.report.tables.numbers import (
    TIMES,
    format_duration,
    format_number,
    format_range,
)

MAX_EXPLAINED = 4
"""Number of conditions whose causes are given; the full report has all of them."""

TARGET_MARGIN = 1.05
"""Ratio of a suggested target to the highest final loss, so that runs stay below it."""


def explain_causes(headline: Standing, standings: Sequence[Standing]) -> list[str]:
    """Return why algorithms lost at the size of the headline, without repetitions."""
    others = [x for x in standings if x.size == headline.size and x is not headline]
    sentences: list[str] = []
    stated: set[tuple[str, str]] = set()
    for standing in (headline, *others):
        clauses = []
        for template, defeats in _group_by_cause(standing).items():
            losers, amounts = zip(*defeats, strict=True)
            facts = {(template, loser.algorithm) for loser in losers}
            if not facts <= stated:
                cause = template.format(format_range(amounts))
                clauses.append(f"{join_algorithms(losers)} {cause}")
            stated |= facts
        if clauses:
            is_size_known = sentences and standing.condition
            place = f"With {standing.condition}" if is_size_known else standing.place
            sentences.append(f"{place}, {'; '.join(clauses)}.")
    return sentences[:MAX_EXPLAINED]


def _group_by_cause(standing: Standing) -> dict[str, list[tuple[ConfigSummary, str]]]:
    """Return the losers and their amounts for each cause, the slowest loser first."""
    winner = standing.verdict.winner
    defeats: dict[str, list[tuple[ConfigSummary, str]]] = {}
    for loser in reversed(standing.verdict.behind):
        if winner and (cause := find_cause(winner, loser)):
            template = cause.template.replace(TIMES, "times")
            if template.startswith("waited") and _cannot_balance(loser):
                template += ", which still gets one sample per step"
            defeats.setdefault(template, []).append((loser, cause.amount))
    return defeats


def _cannot_balance(config: ConfigSummary) -> bool:
    """Return whether a straggler's single sample outlasts the batch of other ranks."""
    trial = config.group.first.trial
    if not (trial.facts and trial.facts.balances and trial.slow_factor):
        return False
    return bool(trial.slow_factor > trial.factors["problem.batch"] * trial.accumulation)


def describe_exclusion(headline: Standing, standings: Sequence[Standing]) -> str:
    """Return all-reduce's time without the stragglers, if it beats the time with them.

    The remaining ranks are assumed to need the samples of the undisturbed run.
    """
    undisturbed = find_undisturbed(headline, standings)
    healthy = undisturbed.best_all_reduce if undisturbed else None
    slowed = headline.best_all_reduce
    if not (healthy and slowed):
        return ""
    trial = slowed.group.first.trial
    if not 0 < trial.slow_ranks < trial.workers:
        return ""
    remaining_share = 1 - trial.slow_ranks / trial.workers
    seconds = median_seconds(healthy) / remaining_share
    if MIN_RATIO * seconds >= median_seconds(slowed):
        return ""
    return (
        f"You could leave out the slow {inflect('rank', trial.slow_ranks)}. All-reduce"
        f" is then predicted to take {format_duration(seconds)}."
    )


def describe_scaling(headline: Standing, standings: Sequence[Standing]) -> str:
    """Return the speedups from the smallest size to the headline's, undisturbed."""
    large = find_undisturbed(headline, standings) or headline
    small = next(x for x in standings if x.condition == large.condition)
    before = {
        x.algorithm: median_seconds(x) for x in small.verdict.configs if x.can_win
    }
    speedups = {}
    for config in large.verdict.configs:
        times = before.get(config.algorithm, inf), median_seconds(config)
        if all(0 < time < inf for time in times):
            speedups[config.algorithm] = format_number(times[0] / times[1])
    if small.size == large.size or not speedups:
        return ""
    baseline = large.best_all_reduce
    is_listed = baseline is not None and baseline.algorithm in speedups
    name = baseline.algorithm if baseline and is_listed else next(iter(speedups))
    speedup = speedups.pop(name)
    sentence = f"{large.place}, {name} is {speedup} times as fast as on {small.size}"
    if speedups:
        others = "the others" if len(speedups) > 1 else next(iter(speedups))
        sentence += f", and {others} {format_range([*speedups.values()])} times"
    if large.trial.factors.get("optimizer.reference_batch") and not large.verdict.tuned:
        sentence += ", with the learning rate scaled to the size"
    return f"{sentence}."


def advise_on_misses(standings: Sequence[Standing]) -> str:
    """Return what to change if algorithms missed the target, with a loss that fits."""
    configs = [config for standing in standings for config in standing.verdict.configs]
    missed = [x for x in configs if describe_miss(x) == MISSED and not x.is_control]
    if not missed:
        return ""
    advice = (
        f"The budget ended before the target in {pluralize(len(missed), 'cell')}."
        " Raise study.budget, search the rates with --tune, or set an easier target"
    )
    runs = [run for config in missed for run in config.group.rows]
    losses = [run.quality.loss or inf for run in runs]
    is_loss = all((run.trial.target or "").startswith("loss") for run in runs)
    if not (is_loss and all(isfinite(loss) and loss > 0 for loss in losses)):
        return f"{advice}."
    rounding = decimal.Context(2, decimal.ROUND_CEILING)
    target = float(rounding.create_decimal_from_float(TARGET_MARGIN * max(losses)))
    return f"{advice}, as with --set=measure.target.loss={target:g}"


def advise_on_repeats(standings: Sequence[Standing]) -> str:
    """Return the number of runs behind a time, and how to get intervals."""
    counts = [
        len(x.group.rows) for standing in standings for x in standing.verdict.configs
    ]
    runs = format_range([str(count) for count in counts])
    basis = "One run each." if runs == "1" else f"Times are medians of {runs} runs."
    if min(counts) < MIN_RUNS:
        return f"{basis} For intervals, run again with --set study.repeats={MIN_RUNS}"
    advice = f"{basis} --verbose shows their confidence intervals."
    if any(x.verdict.certainty is Certainty.INCONCLUSIVE for x in standings):
        advice += " Some leads are not significant; --until-significant adds runs."
    return advice
