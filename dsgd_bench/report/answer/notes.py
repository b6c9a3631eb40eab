"""The paragraphs below the table of times: causes, forms, and scaling."""

from collections.abc import Sequence
from math import inf

from dsgd_bench.analysis import labels, stand_in
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.estimate import SpeedupEstimate
from dsgd_bench.analysis.display_names import NO_SLOWDOWN, name_kind
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.answer.grid import Column
from dsgd_bench.report.answer.lead import join_algorithms
from dsgd_bench.report.answer.main_table import find_plain
from dsgd_bench.report.answer.verdict_reason import (
    MIN_RATIO,
    Cause,
    find_cause,
    find_time_loss,
)
from dsgd_bench.report.tables.numbers import (
    TIMES,
    format_range,
)
from dsgd_bench.spec import communication


def list_causes(column: Column) -> list[str]:
    """Return a clause for each cause of losing; the first is that of the rival."""
    verdict = column.verdict
    rival = verdict.lead.over if verdict.lead else None
    defeats: dict[str, list[tuple[ConfigSummary, str]]] = {}
    for loser in sorted(
        verdict.behind, key=lambda x: (x is not rival, -median_seconds(x))
    ):
        if verdict.winner and (cause := find_cause(verdict.winner, loser)):
            template = _word_cause(cause, loser).template
            defeats.setdefault(template, []).append((loser, cause.amount))
    clauses = []
    has_forms = sum(row.trial.is_all_reduce for row in verdict.rows) > 1
    plain = find_plain(column) if has_forms else None
    for template, members in defeats.items():
        losers, amounts = zip(*members, strict=True)
        names = join_algorithms(losers, plain)
        clauses.append(f"{names} {template.format(format_range(amounts))}")
    return clauses


def explain_stated(stated: Sequence[Column], columns: Sequence[Column]) -> str:
    """Return the cause of each stated lead; without a lead, the slowest row's."""

    def spread(column: Column) -> tuple[int, float]:
        times = [x for x in map(median_seconds, column.verdict.behind) if x < inf]
        return column.size, max(times, default=0.0) / (column.verdict.seconds or inf)

    if not stated:
        return ""
    explained = [x for x in stated if x.verdict.factors or list_causes(x)]
    if not (stated[0].verdict.lead or stated[0].verdict.factors):
        explained = sorted(filter(list_causes, columns), key=spread)[-1:]
    sentences = []
    for column in explained:
        is_size_known = column.size == stated[0].size and column.condition
        place = f"With {column.phrase}" if is_size_known else column.place
        is_first = column is explained[0] or not explained[0].verdict.factors
        reason = _explain_lead(column, is_first=is_first)
        sentences.append(f"{place}, {reason or list_causes(column)[0]}.")
    return " ".join(sentences)


def explain_estimates(estimates: Sequence[tuple[Column, SpeedupEstimate]]) -> str:
    """Return the two factors of each speedup over simulated seeds."""
    sentences: list[str] = []
    for column, estimate in estimates:
        throughput, samples = estimate.throughput_ratio, estimate.sample_ratio
        text = f"the factors are {throughput:.2f} and {samples:.2f}"
        if not sentences:
            text = (
                f"{estimate.leader.name} has {throughput:.2f} times the throughput, for"
                f" {samples:.2f} times the samples"
            )
        sentences.append(
            f"With {column.phrase}, {text}." if column.phrase else f"{text}."
        )
    return " ".join(sentences)


def _explain_lead(column: Column, *, is_first: bool) -> str:
    """Return the two factors of a lead, and where its rival lost throughput."""
    verdict = column.verdict
    winner, lead = verdict.winner, verdict.lead or verdict.close_lead
    if not (winner and lead and verdict.factors):
        return ""
    throughput, samples = verdict.factors
    text = (
        f"{winner.name} has {throughput:.2f} times the throughput, for"
        f" {samples:.2f} times the samples"
    )
    if not is_first:
        text = f"the factors are {throughput:.2f} and {samples:.2f}"
    if throughput < MIN_RATIO:
        return text
    is_thin = verdict.close_lead or not (lead.significant or verdict.tuned)
    if is_first and is_thin:
        extra = f"{100 * (throughput - 1):.0f} % more samples"
        text += f" (it wins unless it needs {extra})"
    if cause := find_time_loss(winner, lead.over):
        text += f"; {lead.over.name} {_word_cause(cause, lead.over)}"
    return text


def _word_cause(cause: Cause, loser: ConfigSummary) -> Cause:
    template = cause.template.replace(TIMES, "times")
    if template.startswith("waited") and _cannot_balance(loser):
        template += ", which still gets one sample per step"
    return Cause(template, cause.amount)


def _cannot_balance(config: ConfigSummary) -> bool:
    """Return whether a straggler's single sample outlasts the batch of other ranks."""
    trial = config.trial
    if not (trial.facts and trial.facts.balances and trial.slow_factor):
        return False
    if any(map(trial.settings.get, trial.facts.variant_names)):
        return False
    return bool(trial.slow_factor > trial.factors["problem.batch"] * trial.accumulation)


def describe_forms(rows: Sequence[ConfigSummary]) -> str:
    """Return how some rows of a column ran, as far as their names do not say it."""
    forms = []
    for config in rows:
        trial, details = config.trial, []
        dtype = communication.sixteen_bit_dtype(trial.settings)
        if dtype and dtype not in config.name:
            details.append("16 bits")
        if labels.ACCUMULATION_KEY in trial.settings and trial.accumulation > 1:
            details.append(f"{trial.accumulation} batches per step")
        is_form = trial.facts and trial.facts.form_of
        name = name_kind(trial.algorithm) if is_form else config.name
        if details or name not in config.name:
            forms.append(f"{name} ({', '.join(details)})" if details else name)
    return join_names(forms) if forms else ""


def describe_scaling(columns: Sequence[Column]) -> str:
    """Return the speedups from the smallest to the largest size of one condition."""
    sizes = [column for column in columns if column.condition == columns[0].condition]
    small, large = sizes[0], sizes[-1]
    before = {x.name: median_seconds(x) for x in small.verdict.rows if x.can_win}
    gains: dict[bool, dict[str, str]] = {True: {}, False: {}}
    for config in large.verdict.rows:
        times = before.get(config.name, inf), median_seconds(config)
        if all(0 < time < inf for time in times):
            gain = f"{times[0] / times[1]:.1f}"
            gains[config.trial.is_all_reduce][config.name] = gain
    clauses: list[str] = []
    for is_all_reduce, by_name in gains.items():
        if not by_name:
            continue
        subject = "the others" if clauses else "the algorithms"
        if is_all_reduce or len(by_name) == 1:
            subject = "all-reduce" if is_all_reduce else next(iter(by_name))
        verb = "" if clauses else " gained"
        clauses.append(f"{subject}{verb} {format_range([*by_name.values()])}{TIMES}")
    if small.size == large.size or not clauses:
        return ""
    condition = "" if large.condition in ("", NO_SLOWDOWN) else f" with {large.phrase}"
    return (
        f"From {small.size} to {large.size} {large.unit}s{condition},"
        f" {', '.join(clauses)}."
    )


def describe_stand_in(columns: Sequence[Column]) -> str:
    """Return how far the samples of the digits hold for another model."""
    trials = [row.trial for column in columns for row in column.verdict.rows]
    limits = [stand_in.describe_limit(x.factors, x.ranks) for x in trials]
    sentences = [f"{x[0].upper()}{x[1:]}." for x in dict.fromkeys(limits) if x]
    sentences.append(stand_in.describe_dilution([x.factors for x in trials]))
    return " ".join(filter(None, sentences))
