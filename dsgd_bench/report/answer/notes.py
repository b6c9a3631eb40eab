"""The paragraphs below the answer's tables: causes, seeds, forms, and scaling."""

from collections.abc import Sequence
from itertools import combinations
from math import inf

from dsgd_bench.analysis import labels, stand_in
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.estimate import WithheldEstimate
from dsgd_bench.analysis.decision.result import Basis, Outcome
from dsgd_bench.analysis.display_names import NO_SLOWDOWN, name_kind
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.answer.grid import Column
from dsgd_bench.report.answer.main_table import find_plain
from dsgd_bench.report.answer.result_lines import describe_result
from dsgd_bench.report.answer.verdict_reason import (
    MIN_RATIO,
    Cause,
    find_cause,
    find_costliest_category,
)
from dsgd_bench.report.tables.numbers import (
    TIMES,
    format_duration,
    format_number,
    format_range,
)
from dsgd_bench.spec import communication
from dsgd_bench.spec.tuning import TOLERANCE

MAX_NAMES = 5
"""Number of algorithms that a sentence lists before it counts the rest."""


def join_algorithms(
    configs: Sequence[ConfigSummary], plain: ConfigSummary | None = None
) -> str:
    """Return "AD-PSGD, DASGD and SGP"; the end of a long list is counted.

    `plain` is an all-reduce that the reader could take for a better form of it.
    """
    names = [f"plain {x.name}" if x is plain else x.name for x in configs]
    if len(names) > MAX_NAMES:
        names[MAX_NAMES - 1 :] = [f"{len(names) - MAX_NAMES + 1} more"]
    return join_names(names)


def list_causes(column: Column) -> list[str]:
    """Return a clause for each cause of losing; the first is that of the rival."""
    verdict = column.verdict
    if verdict.result.basis is Basis.SIMULATED_SEEDS:  # one run may have another order
        return []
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


def explain_results(columns: Sequence[Column]) -> str:
    """Return the causes of the largest gains, and why a condition has no winner."""
    ordered = sorted(columns, key=lambda x: (-x.size, -(x.verdict.result.speedup or 0)))
    explained = [x for x in ordered if x.verdict.result.factors or list_causes(x)]
    gains = [x for x in explained if x.gain > 1 and x.size == explained[0].size]
    gains = [column for column in gains if column.verdict.result.factors][:2]
    first = gains or explained[:1]
    # Where all-reduce leads throughout, its largest lead has another cause.
    last = [x for x in explained[1:][-1:] if not gains and x.verdict.result.factors]
    sentences: list[str] = []
    for column in *first, *last:
        result = column.verdict.result
        text = explain_speedup(column, has_cause=len(first + last) < 2)
        if (
            sentences
            and first[0].verdict.result.factors
            and result.rival
            and result.factors
        ):
            is_same = f" {result.rival.name} has" in sentences[0]
            owner = "the" if is_same else f"{result.rival.name}'s"
            text = "{} factors are {:.2f} and {:.2f}".format(owner, *result.factors)
        is_named = column.phrase and column.size == ordered[0].size
        place = f"With {column.phrase}" if is_named else column.place
        sentences.append(f"{place}, {text or list_causes(column)[0]}.")
    unranked = [column for column in ordered if column.verdict.winner is None]
    return " ".join([*sentences, *map(describe_result, unranked[:2])])


def explain_speedup(column: Column, *, has_cause: bool = True) -> str:
    """Return the two factors of a speedup, and where the baseline lost throughput."""
    result = column.verdict.result
    if not (result.rival and result.baseline and result.factors):
        return ""
    throughput, samples = result.factors
    text = (
        f"{result.rival.name} has {throughput:.2f} times the throughput, for"
        f" {samples:.2f} times the samples"
    )
    if throughput < MIN_RATIO or not has_cause:
        return text
    if result.outcome is Outcome.AHEAD and result.leader is result.rival:
        text += (
            f" (it wins unless it needs {100 * (throughput - 1):.0f} % more samples)"
        )
    if cause := find_costliest_category(result.rival, result.baseline):
        text += f"; {result.baseline.name} {_word_cause(cause, result.baseline)}"
    return text


def describe_seeds(columns: Sequence[Column]) -> str:
    """Return why estimates are withheld, and the confirmations that no line shows."""
    has_estimate = any(x.verdict.result.basis is Basis.SIMULATED_SEEDS for x in columns)
    withheld: dict[str, list[Column]] = {}
    sentences = []
    for column in columns:
        verdict, condition = column.verdict, _name_conditions([column], columns)
        # Beside other estimates, a lead of all-reduce leaves its reason to the details.
        is_minor = has_estimate and (verdict.result.speedup or 1.0) < 1.0
        if isinstance(verdict.estimate, WithheldEstimate) and not is_minor:
            withheld.setdefault(verdict.estimate.reason, []).append(column)
        if row := verdict.unconfirmed:
            sentences.append(
                f"The new seeds did not confirm the speedup of {row.name}{condition}."
            )
        if confirmation := verdict.overtaken:
            lead = confirmation.lead
            margin = f"{format_number(lead.speedup)} times as fast as"
            sentences.append(
                f"On {len(lead.speedups)} new seeds, {confirmation.leader.name} was"
                f" {margin if lead.speedup else 'ahead of'} {lead.over.name}"
                f"{condition}; this is statistically significant."
            )
    for reason, affected in withheld.items():
        condition = _name_conditions(affected, columns)
        sentences.append(
            f"Simulated seeds give no speedup{condition}, because {reason}."
        )
    return " ".join(sentences)


def _name_conditions(some: Sequence[Column], columns: Sequence[Column]) -> str:
    """Return " with random delays" or " on 4 nodes"; nothing for all columns."""
    if len(some) == len(columns):
        return ""
    if len({column.condition for column in columns}) == 1:
        return f" on {join_names([str(x.size) for x in some], 'or')} {some[0].unit}s"
    return f" with {join_names([column.phrase for column in some], 'or')}"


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


def describe_negative_scaling(columns: Sequence[Column]) -> str:
    """Return the worst case in which fewer nodes beat every row on more nodes."""
    worst, sentence = 1 + TOLERANCE, ""
    trusted = [column for column in columns if not column.verdict.doubts]
    for small, large in combinations(trusted, 2):  # a condition's sizes ascend
        before, after = small.verdict.seconds, large.verdict.seconds
        if small.condition != large.condition or small.size == large.size:
            continue
        if before and after and after / before > worst:
            worst = after / before
            condition = f" with {large.phrase}" if large.condition else ""
            sentence = (
                f"More {large.unit}s are slower{condition}: at best"
                f" {format_duration(after)} on {large.size}, against"
                f" {format_duration(before)} on {small.size}."
            )
    return sentence


def describe_stand_in(columns: Sequence[Column]) -> str:
    """Return how far the samples of the digits hold for another model."""
    trials = [row.trial for column in columns for row in column.verdict.rows]
    limits = [stand_in.describe_limit(x.factors, x.ranks) for x in trials]
    sentences = [f"{x[0].upper()}{x[1:]}." for x in dict.fromkeys(limits) if x]
    sentences.append(stand_in.describe_dilution([x.factors for x in trials]))
    within = []
    for column in columns:
        result, factor = column.verdict.result, stand_in.SAMPLE_FACTOR
        is_small = result.leader and 1 / factor < (result.speedup or inf) < factor
        if is_small and stand_in.represents_model(column.trial):
            within.append(column)
    if within:
        sentences.append(
            f"The speedup{_name_conditions(within, columns)} is within the factor of"
            f" {factor} by which your model may differ from the digits."
        )
    return " ".join(filter(None, sentences))
