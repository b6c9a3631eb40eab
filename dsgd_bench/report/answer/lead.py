"""The first sentences: who is fastest, by how much, and whether that is certain."""

from collections.abc import Sequence
from math import inf

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.leader import Lead, find_leader
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.answer.grid import (
    Standing,
    find_undisturbed,
    is_all_reduce,
)
from dsgd_bench.report.answer.verdict import Certainty, paired_speedup
from dsgd_bench.report.tables.numbers import format_duration, format_number

MAX_NAMES = 5
"""Number of algorithms that a sentence lists before it counts the rest."""


def choose_headline(standings: Sequence[Standing]) -> Standing:
    """Return the condition at the largest size under which the choice matters most."""
    decided = [standing for standing in standings if standing.verdict.winner]
    return max(
        decided or standings, key=lambda standing: (standing.size, standing.gain)
    )


def write_lead(headline: Standing, standings: Sequence[Standing]) -> str:
    """Return the result of the `headline`, and then the result without its slowdown."""
    result = _describe_result(headline) + _describe_certainty(headline)
    sentences = [f"{headline.place}, {result}."]
    undisturbed = find_undisturbed(headline, standings)
    if undisturbed and undisturbed is not headline:
        sentences.append(f"With no slowdown, {_describe_result(undisturbed)}.")
    elif len(standings) > 1 and all(map(_is_led_by_all_reduce, standings)):
        sentences.append("No algorithm beats the best all-reduce under any condition.")
    if headline.verdict.configs[0].group.first.fabric == "virtual":
        sentences.append("(Simulated.)")
    return " ".join(sentences)


def join_algorithms(configs: Sequence[ConfigSummary]) -> str:
    """Return "AD-PSGD, DASGD and SGP"; the end of a long list is counted."""
    names = [config.algorithm for config in configs]
    if len(names) > MAX_NAMES:
        names[MAX_NAMES - 1 :] = [f"{len(names) - MAX_NAMES + 1} more"]
    return join_names(names)


def _is_led_by_all_reduce(standing: Standing) -> bool:
    has_rival = not all(
        map(is_all_reduce, [*standing.leaders, *standing.verdict.behind])
    )
    return has_rival and any(map(is_all_reduce, standing.leaders))


def _choose_rival(standing: Standing) -> ConfigSummary | None:
    """Return the best all-reduce if it lost, or else a sole winner's runner-up."""
    baseline, verdict = standing.best_all_reduce, standing.verdict
    if any(baseline is config for config in verdict.behind):
        return baseline
    return verdict.behind[0] if verdict.runner_up_lost else None


def _describe_result(standing: Standing) -> str:
    verdict = standing.verdict
    if verdict.winner is None:
        return verdict.sentence[0].lower() + verdict.sentence[1:].removesuffix(".")
    names = join_algorithms(standing.leaders)
    time = format_duration(median_seconds(verdict.winner))
    if verdict.certainty is Certainty.UNOPPOSED:
        return f"{names} reaches the target in {time}, with no other result to compare"
    rival = _choose_rival(standing)
    if rival is None:
        return f"{names} tie as the fastest, at {time}"
    result = f"{names} tie as the fastest" if verdict.tied else f"{names} is fastest"
    is_baseline = rival is standing.best_all_reduce
    rival_name = "the best all-reduce" if is_baseline else rival.algorithm
    if median_seconds(rival) == inf:
        return f"{result}, at {time}, and {rival_name} misses the target"
    speedup = paired_speedup(verdict.winner, rival)
    if speedup < 1.01:
        return f"{result}, but less than 1 % ahead of {rival_name}"
    return f"{result}, {format_number(speedup)} times as fast as {rival_name}"


def _describe_certainty(standing: Standing) -> str:
    """Return a clause on the evidence for the lead that `_describe_result` states."""
    verdict = standing.verdict
    if verdict.winner is None:
        return ""
    if verdict.doubts:
        return f"; do not rely on this, because {join_names(verdict.doubts)}"
    if verdict.competitive_control:
        return "; but workers that never communicate do about as well"
    is_unopposed = verdict.certainty is Certainty.UNOPPOSED
    return "" if is_unopposed else _describe_significance(standing)


def _describe_significance(standing: Standing) -> str:
    verdict = standing.verdict
    rival = _choose_rival(standing)
    runs = min(
        len(config.group.rows) for config in (*standing.leaders, rival) if config
    )
    if runs == 1:
        return "; with one run each, this is not certain"
    if rival is None:
        return f", in {runs} runs each"
    leader = find_leader([*standing.leaders, *verdict.behind])
    leads = leader.leads if leader else ()
    lead = next((lead for lead in leads if lead.over is rival), None)
    interval = _format_interval(lead)
    if lead is None or not lead.significant:
        # The test is stricter than the interval, because it allows for the selection.
        field = f" of {len(leads) + 1} algorithms" if interval else ""
        return f"{interval}; with {runs} runs each{field}, this is not certain"
    evidence = f"{interval}; with {runs} runs each, this is statistically significant"
    close = [other.over for other in leads if not other.significant]
    if close and not verdict.tied:
        evidence += f", but the lead over {join_algorithms(close)} is not"
    return evidence


def _format_interval(lead: Lead | None) -> str:
    """Return the confidence interval of a speedup, if there are enough runs for one."""
    ratio = lead.ratio if lead else None
    if not (ratio and ratio.confidence and 0 < ratio.low <= ratio.high < inf):
        return ""
    return f" ({format_number(1 / ratio.high)} to {format_number(1 / ratio.low)})"
