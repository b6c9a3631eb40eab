"""The answer's sentences, which put the verdicts into words and add nothing to them."""

from collections.abc import Sequence
from itertools import combinations
from math import inf

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.estimate import SpeedupEstimate, WithheldEstimate
from dsgd_bench.analysis.decision.verdict import TO_TARGET, Certainty, Verdict
from dsgd_bench.analysis.leader import Lead
from dsgd_bench.analysis.ties import Closeness
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.io.phrases import join_names, pluralize
from dsgd_bench.report.answer.grid import (
    DIVERGED,
    Column,
    describe_outcome,
    list_estimates,
)
from dsgd_bench.report.answer.verdict import no_winner_reason
from dsgd_bench.report.tables.numbers import (
    format_duration,
    format_number,
    format_range,
)
from dsgd_bench.spec.tuning import TOLERANCE

MAX_NAMES = 5
"""Number of algorithms that a sentence lists before it counts the rest."""

BEST_ALL_REDUCE = "the best all-reduce"


def list_stated(headline: Column, columns: Sequence[Column]) -> list[Column]:
    """Return the columns whose measured result is stated; an estimate replaces it.

    They are the headline, and the next largest gain at its size that has no doubts.
    """
    estimated = [column for column, _ in list_estimates(columns)]
    anchor = estimated[0] if estimated else headline
    gains = [
        column
        for column in _list_others(anchor, columns, estimated)
        if column.verdict.beats_all_reduce and not column.verdict.doubts
    ]
    gains.sort(key=lambda column: -column.gain)
    return gains[:2] if estimated else [headline, *gains[:1]]


def list_stated_estimates(
    columns: Sequence[Column],
) -> list[tuple[Column, SpeedupEstimate]]:
    """Return the clear speedups over simulated seeds, or else the largest one."""
    estimates = list_estimates(columns)
    clear = [(column, estimate) for column, estimate in estimates if estimate.is_clear]
    return clear[:MAX_NAMES] or estimates[:1]


def write_lead(headline: Column, columns: Sequence[Column]) -> str:
    """Return the largest gains, and then the other conditions at that size."""
    stated, estimates = list_stated(headline, columns), list_stated_estimates(columns)
    sentences: list[str] = []
    for column in stated:
        result = describe_verdict(column.verdict, is_first=not sentences)
        place = column.place.removesuffix(column.phrase) if not sentences else "With "
        sentences.append(f"{place}{column.full_phrase}, {result}.")
    if estimates:
        sentences.append(_describe_estimates(estimates))
    elif skipped := _describe_skipped_size(headline, columns):
        sentences.insert(0, skipped)

    stated += [column for column, _ in estimates]
    rest = _list_others(stated[0], columns, stated)
    unbeaten = [x for x in rest if _is_led_by_all_reduce(x.verdict)]
    if further := _describe_further_gains(rest):
        sentences.append(further)
    is_best = all(column.verdict.has_best_all_reduce for column in unbeaten)
    result = f"nothing clearly beats {BEST_ALL_REDUCE if is_best else 'all-reduce'}"
    if len(unbeaten) == len(rest) > 1:
        sentences.append(f"In the other conditions, {result}.")
    elif 0 < len(unbeaten) < MAX_NAMES:
        conditions = join_names([column.phrase for column in unbeaten], "or")
        sentences.append(f"With {conditions}, {result}.")
    lost = [
        f"{row.name}{f' with {column.phrase}' if column.condition else ''}"
        for column in columns
        if (row := column.verdict.unconfirmed)
    ]
    if lost:
        leads = join_names(lost, "or")
        sentences.append(f"The new seeds did not confirm the lead of {leads}.")
    sentences += filter(None, map(_describe_overtaken, columns))
    if slowdown := _describe_negative_scaling(columns):
        sentences.append(slowdown)
    return " ".join(sentences)


def _describe_skipped_size(headline: Column, columns: Sequence[Column]) -> str:
    """Return why the headline is not at the largest size, or ``""`` if it is."""
    size = max(column.size for column in columns)
    if headline.size == size:
        return ""
    has_winner = any(x.verdict.winner for x in columns if x.size == size)
    result = "no result is reliable" if has_winner else "there is no winner"
    return f"On {pluralize(size, headline.unit)}, {result}."


def _describe_further_gains(rest: Sequence[Column]) -> str:
    """Return who leads all-reduce in the columns that have no sentence of their own."""
    clauses = [
        f"{verdict.winner.name} with {column.phrase}"
        for column in rest
        if (verdict := column.verdict).winner and verdict.beats_all_reduce
        if column.phrase and not (verdict.doubts or _is_led_by_all_reduce(verdict))
    ]
    if not 0 < len(clauses) < MAX_NAMES:
        return ""
    return f"Also ahead: {join_names(clauses)}."


def _describe_estimates(estimates: Sequence[tuple[Column, SpeedupEstimate]]) -> str:
    """Return one sentence for the result of `list_stated_estimates`."""
    first, largest = estimates[0]
    is_best = all(column.verdict.has_best_all_reduce for column, _ in estimates)
    baseline = BEST_ALL_REDUCE if is_best else "all-reduce"
    clauses: list[str] = []
    for column, estimate in estimates:
        name, times = estimate.leader.name, _format_estimate(estimate)
        clause = (
            f"{name} {times}" if clauses else f"{name} is {times} as fast as {baseline}"
        )
        clauses.append(
            f"{clause} with {column.full_phrase}" if column.phrase else clause
        )
    if len(clauses) > 1:
        clauses[-1] = f"and {clauses[-1]}"
        evidence = f"{'both' if len(clauses) == 2 else 'all'} are significant"
    else:
        evidence = _describe_significance(largest)
    size = pluralize(first.size, first.unit)
    return (
        f"On {size}, averaged over {largest.seeds} simulated seeds,"
        f" {', '.join(clauses)}; {evidence}."
    )


def _format_estimate(estimate: SpeedupEstimate) -> str:
    low, high = estimate.interval
    return f"{estimate.speedup:.2f} ({low:.2f} to {high:.2f}) times"


def _describe_significance(estimate: SpeedupEstimate) -> str:
    if estimate.is_clear:
        return "this is significant"
    if estimate.is_significant:
        return f"this is {Closeness.SEARCH.value}"
    return "this is no significant speedup"


def describe_estimate(verdict: Verdict) -> str:
    """Return a sentence on a verdict's simulated seeds, or ``""`` if it has none."""
    estimate = verdict.estimate
    if estimate is None:
        return ""
    if isinstance(estimate, WithheldEstimate):
        return f"Simulated seeds give no speedup, because {estimate.reason}."
    return (
        f"Averaged over {estimate.seeds} simulated seeds, {estimate.leader.name} is"
        f" {_format_estimate(estimate)} as fast as {estimate.baseline.name};"
        f" {_describe_significance(estimate)}."
    )


def _describe_overtaken(column: Column) -> str:
    """Return the result of a confirmation whose pair no longer leads."""
    confirmation = column.verdict.overtaken
    if confirmation is None:
        return ""
    lead = confirmation.lead
    margin = (
        f"{format_number(lead.speedup)} times as fast as"
        if lead.speedup
        else "ahead of"
    )
    condition = f" with {column.phrase}" if column.condition else ""
    return (
        f"On {len(lead.speedups)} new seeds, {confirmation.leader.name} was {margin}"
        f" {lead.over.name}{condition}; this is statistically significant."
    )


def _describe_negative_scaling(columns: Sequence[Column]) -> str:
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


def describe_verdict(verdict: Verdict, *, is_first: bool = True) -> str:
    """Return the winner, its speedup and the statistical evidence."""
    if verdict.winner is None:
        reason = no_winner_reason(verdict, for_readers=True)
        result = reason[0].lower() + reason[1:].removesuffix(".")
    else:
        result = _describe_result(verdict.winner, verdict, is_first=is_first)
    if verdict.doubts:
        return f"{result}; do not rely on this, because {join_names(verdict.doubts)}"
    if verdict.winner and verdict.competitive_control:
        return f"{result}; but workers that never communicate do about as well"
    if verdict.lead is None:
        return result
    if len(verdict.lead.speedups) == 1:
        evidence = "; with one run each, this is not decided"
        if not is_first:
            evidence = " in one run"
    else:
        evidence = _describe_evidence(verdict.lead, verdict)
    if verdict.tied:
        evidence += f". It ties with {join_algorithms(verdict.tied)}"
    return result + evidence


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


def _list_others(
    anchor: Column, columns: Sequence[Column], excluded: Sequence[Column]
) -> list[Column]:
    """Return the other columns of the anchor's size."""
    ids = set(map(id, (anchor, *excluded)))
    return [x for x in columns if x.size == anchor.size and id(x) not in ids]


def _is_led_by_all_reduce(verdict: Verdict) -> bool:
    if isinstance(verdict.estimate, SpeedupEstimate):
        return not verdict.estimate.is_clear
    has_rival = any(x.can_win and not x.trial.is_all_reduce for x in verdict.configs)
    leads = any(config.trial.is_all_reduce for config in verdict.leaders)
    return has_rival and leads and not verdict.doubts


def _only_all_reduces_lead(verdict: Verdict) -> bool:
    has_rival = any(x.can_win and not x.trial.is_all_reduce for x in verdict.rows)
    return has_rival and all(x.trial.is_all_reduce for x in verdict.leaders)


def _describe_result(winner: ConfigSummary, verdict: Verdict, *, is_first: bool) -> str:
    per_epoch = "" if verdict.measure == TO_TARGET else " per epoch"
    time, lead = format_duration(median_seconds(winner)), verdict.lead
    if not lead and len(verdict.leaders) == 1:
        verb = "takes" if per_epoch else "reaches the target in"
        is_alone = verdict.certainty is Certainty.UNOPPOSED
        ending = ", with no other result to compare" if is_alone else ""
        return f"{winner.name} {verb} {time}{per_epoch}{ending}"

    if lead is None and _only_all_reduces_lead(verdict):
        return f"all-reduce is fastest{per_epoch}, at {time}, in several of its forms"
    if lead is None and verdict.closeness:
        return (
            f"the order{per_epoch} of {join_algorithms(verdict.leaders)} is not"
            f" decided: {winner.name} takes {time}, and its lead is"
            f" {verdict.closeness.value}"
        )
    if lead is None:
        names = join_algorithms(verdict.leaders)
        return f"{names} tie as the fastest{per_epoch}, {winner.name} at {time}"
    return _describe_margin(winner, lead, verdict, is_first=is_first)


def _describe_margin(
    winner: ConfigSummary, lead: Lead, verdict: Verdict, *, is_first: bool
) -> str:
    per_epoch = "" if verdict.measure == TO_TARGET else " per epoch"
    result = f"{winner.name} is fastest{per_epoch}"
    timed = f"{result}, at {format_duration(median_seconds(winner))}"
    is_best = verdict.beats_all_reduce and verdict.has_best_all_reduce
    rival = BEST_ALL_REDUCE if is_best else lead.over.name
    if median_seconds(lead.over) == inf:
        has_diverged = describe_outcome(lead.over) == DIVERGED
        outcome = "diverges" if has_diverged else "misses the target"
        return f"{timed}, and {rival} {outcome}"
    if lead.speedup is None:
        return f"{timed}, ahead of {rival}"
    if lead.speedup < 1.01:
        return f"{result}, but less than 1 % ahead of {rival}"
    speedup = f"{format_number(lead.speedup)} times as fast"
    may_have_equal = len(verdict.leaders) > 1 or verdict.has_confirmation
    if may_have_equal or not is_first:
        return f"{winner.name} is {speedup}{per_epoch} as {rival}"
    return f"{result}, {speedup} as {rival}"


def _describe_evidence(lead: Lead, verdict: Verdict) -> str:
    """Return the interval of a significant lead, or else what its runs have shown."""
    runs = len(lead.speedups)
    if not runs:
        return "; they share no seed, so this is not decided"
    if lead.significant:
        bounds = " to ".join(map(format_number, lead.interval or ()))
        evidence = f"; with {runs} runs each, this is statistically significant"
        if verdict.has_confirmation:
            evidence = f"; on {runs} new seeds, this is statistically significant"
        elif verdict.undecided:
            evidence += (
                f", but the lead over {join_algorithms(verdict.undecided)} is not"
            )
        return f" ({bounds}){evidence}" if bounds else evidence
    wins = sum(speedup > 1.0 for speedup in lead.speedups)
    observed = f"all {runs} runs" if wins == runs else f"{wins} of {runs} runs"
    if wins == runs and max(lead.speedups) < inf:
        observed += f", by {format_range([*map(format_number, lead.speedups)])} times"
    return f" (faster in {observed}); this is not decided"
