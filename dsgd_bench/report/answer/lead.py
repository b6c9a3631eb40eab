"""The first sentences, which put the verdicts into words and add nothing to them."""

from collections.abc import Sequence
from math import inf

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.leader import Lead
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.io.phrases import join_names, pluralize
from dsgd_bench.report.answer.grid import DIVERGED, Column, describe_outcome
from dsgd_bench.report.answer.verdict import (
    TO_TARGET,
    Certainty,
    Verdict,
    no_winner_reason,
)
from dsgd_bench.report.tables.numbers import (
    format_duration,
    format_number,
    format_range,
)

MAX_NAMES = 5
"""Number of algorithms that a sentence lists before it counts the rest."""

UNBEATEN = "nothing clearly beats the best all-reduce"


def list_stated(headline: Column, columns: Sequence[Column]) -> list[Column]:
    """Return the headline, and the next largest gain at its size that has no doubts."""
    gains = [
        column
        for column in _list_others(headline, columns)
        if column.verdict.beats_all_reduce and not column.verdict.doubts
    ]
    return [headline, *sorted(gains, key=lambda column: -column.gain)[:1]]


def write_lead(headline: Column, columns: Sequence[Column]) -> str:
    """Return the largest gains, and then the other conditions at that size."""
    stated = list_stated(headline, columns)
    sentences = [f"{headline.place}, {describe_verdict(headline.verdict)}."]
    for column in stated[1:]:
        result = describe_verdict(column.verdict, is_first=False)
        sentences.append(f"With {column.phrase}, {result}.")

    rest = [x for x in _list_others(headline, columns) if x is not stated[-1]]
    unbeaten = [x.phrase for x in rest if _is_led_by_all_reduce(x.verdict)]
    if len(unbeaten) == len(rest) > 1:
        sentences.append(f"In the other conditions, {UNBEATEN}.")
    elif 0 < len(unbeaten) < MAX_NAMES:
        conditions = join_names(unbeaten, "or")
        sentences.append(f"With {conditions}, {UNBEATEN}.")
    if doubted := sum(bool(x.verdict.doubts) for x in columns if x is not headline):
        sentences.append(
            f"Do not rely on {pluralize(doubted, 'other column')} (see below)."
        )
    if headline.verdict.configs[0].group.first.fabric == "virtual":
        sentences.append("(Simulated.)")
    return " ".join(sentences)


def describe_verdict(verdict: Verdict, *, is_first: bool = True) -> str:
    """Return the winner, its speedup and the statistical evidence."""
    if verdict.winner is None:
        reason = no_winner_reason(verdict.configs, for_readers=True)
        result = reason[0].lower() + reason[1:].removesuffix(".")
    else:
        result = _describe_result(verdict.winner, verdict)
    if verdict.doubts:
        return f"{result}; do not rely on this, because {join_names(verdict.doubts)}"
    if verdict.winner and verdict.competitive_control:
        return f"{result}; but workers that never communicate do about as well"
    if verdict.lead is None:
        return result
    if len(verdict.lead.speedups) == 1:
        return (
            f"{result}; with one run each, this is not certain" if is_first else result
        )
    return result + _describe_evidence(verdict.lead, verdict)


def join_algorithms(configs: Sequence[ConfigSummary]) -> str:
    """Return "AD-PSGD, DASGD and SGP"; the end of a long list is counted."""
    names = [config.name for config in configs]
    if len(names) > MAX_NAMES:
        names[MAX_NAMES - 1 :] = [f"{len(names) - MAX_NAMES + 1} more"]
    return join_names(names)


def _list_others(headline: Column, columns: Sequence[Column]) -> list[Column]:
    return [x for x in columns if x.size == headline.size and x is not headline]


def _is_led_by_all_reduce(verdict: Verdict) -> bool:
    has_rival = any(x.can_win and not x.trial.is_all_reduce for x in verdict.configs)
    leads = any(config.trial.is_all_reduce for config in verdict.leaders)
    return has_rival and leads and not verdict.doubts


def _describe_result(winner: ConfigSummary, verdict: Verdict) -> str:
    per_epoch = "" if verdict.measure == TO_TARGET else " per epoch"
    time, lead = format_duration(median_seconds(winner)), verdict.lead
    if not (lead or verdict.tied):
        verb = "takes" if per_epoch else "reaches the target in"
        is_alone = verdict.certainty is Certainty.UNOPPOSED
        ending = ", with no other result to compare" if is_alone else ""
        return f"{winner.name} {verb} {time}{per_epoch}{ending}"

    verb = "tie as the fastest" if verdict.tied else "is fastest"
    result = f"{join_algorithms(verdict.leaders)} {verb}{per_epoch}"
    subject = f"{winner.name} " if verdict.tied else ""
    timed = f"{result}, {subject}at {time}"
    if lead is None:
        return timed
    rival = "the best all-reduce" if verdict.beats_all_reduce else lead.over.name
    if median_seconds(lead.over) == inf:
        has_diverged = describe_outcome(lead.over) == DIVERGED
        outcome = "diverges" if has_diverged else "misses the target"
        return f"{timed}, and {rival} {outcome}"
    if lead.speedup is None:
        return f"{timed}, ahead of {rival}"
    if lead.speedup < 1.01:
        return f"{result}, but less than 1 % ahead of {rival}"
    return f"{result}, {subject}{format_number(lead.speedup)} times as fast as {rival}"


def _describe_evidence(lead: Lead, verdict: Verdict) -> str:
    """Return the interval of a significant lead, or else what its runs have shown."""
    runs = len(lead.speedups)
    if not runs:
        return "; they share no seed, so this is not certain"
    if lead.significant:
        bounds = " to ".join(map(format_number, lead.interval or ()))
        evidence = f"; with {runs} runs each, this is statistically significant"
        if verdict.undecided:
            evidence += (
                f", but the lead over {join_algorithms(verdict.undecided)} is not"
            )
        return f" ({bounds}){evidence}" if bounds else evidence
    wins = sum(speedup > 1.0 for speedup in lead.speedups)
    observed = f"all {runs} runs" if wins == runs else f"{wins} of {runs} runs"
    if wins == runs and max(lead.speedups) < inf:
        observed += f", by {format_range([*map(format_number, lead.speedups)])} times"
    return f" (faster in {observed}); this is not certain"
