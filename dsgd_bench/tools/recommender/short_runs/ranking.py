"""Ranking of algorithms for ``recommend``: winner, margin and main time cost."""

from collections.abc import Mapping, Sequence
from functools import partial
from math import inf
from typing import Any

from dsgd_bench.algorithms import OVERLAPPED_BASELINE
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.leader import paired_speedup
from dsgd_bench.analysis.winners import median_seconds, sort_by_time
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.answer import verdict
from dsgd_bench.report.tables import results
from dsgd_bench.report.tables.numbers import TIMES, format_number, format_percent
from dsgd_bench.report.tables.table import ReportColumn, ReportTable, tabulate
from dsgd_bench.report.warnings.short_runs import short_run_caveat
from dsgd_bench.spec.tuning import format_chosen

COST_DESCRIPTIONS = {
    "compute": "computes {} % of the time",
    "loading": "loads data {} % of the time",
    "injected": "spends {} % of the time in injected delays",
    "waiting": "waits for others {} % of the time",
    "transfer": "sends and receives {} % of the time",
    "update": "updates models {} % of the time",
    "group": "averages in its group {} % of the time",
}
"""Description of a worker's activity for each time category."""

COMPUTE_BOUND_FRACTION = 0.9
"""Fraction of compute time from which computing is named as the main cost."""


def candidates(summaries: Sequence[ConfigSummary]) -> list[ConfigSummary]:
    """Return the configurations that can be recommended: all except the control."""
    return [summary for summary in summaries if not summary.is_control]


def ranking_table(
    summaries: Sequence[ConfigSummary],
    settings: Mapping[str, Mapping[str, Any]] | None = None,
) -> ReportTable:
    """Return the ranking table, with each algorithm's times, traffic and main cost.

    The control comes last and is not numbered. Given the tuned `settings` of each
    algorithm, the table shows them.
    """
    order = sort_by_time(candidates(summaries))
    places = {id(summary): str(place) for place, summary in enumerate(order, 1)}
    order += [summary for summary in summaries if summary.is_control]
    columns = [
        ReportColumn("", "", lambda summary: places.get(id(summary), ""), left=True),
        ReportColumn("algorithm", "", _name, left=True),
        ReportColumn("main cost", "", _main_cost_cell, left=True, wide=True),
        ReportColumn("time to target", "s", results.time_to_target_cell),
        ReportColumn(results.SPEEDUP_HEADER, "time to target", results.speedup_cell),
        ReportColumn(
            "epoch", "s", lambda summary: _format_median(summary, "time_per_epoch")
        ),
        ReportColumn("staleness", "mean/max", results.staleness_cell),
        ReportColumn("sent", "MB/grad.", _format_megabytes),
    ]
    if settings:
        cell = partial(_format_settings, settings)
        columns.append(ReportColumn("tuned settings", "", cell, left=True, wide=True))
    return tabulate(columns, order)


def _name(summary: ConfigSummary) -> str:
    return f"{summary.algorithm} (control)" if summary.is_control else summary.algorithm


def _format_settings(
    settings: Mapping[str, Mapping[str, Any]], summary: ConfigSummary
) -> str:
    return format_chosen(settings.get(summary.algorithm, {}))


def _format_median(summary: ConfigSummary, name: str) -> str:
    estimate = getattr(summary.group, name)
    return format_number(estimate.value if estimate else None)


def _format_megabytes(summary: ConfigSummary) -> str:
    sent_bytes = summary.group.median(lambda run: run.traffic.bytes_out)
    return format_number(None if sent_bytes is None else sent_bytes / 1e6)


def _main_cost_cell(summary: ConfigSummary) -> str:
    return describe_main_cost(summary.group.shares)


def describe_main_cost(time_shares: Mapping[str, float]) -> str:
    """Describe the workers' largest overhead, or their compute share if it is high."""
    shares = {span: time_shares.get(span, 0.0) for span in COST_DESCRIPTIONS}
    if not any(shares.values()):
        return ""
    largest = "compute"
    if shares["compute"] < COMPUTE_BOUND_FRACTION:
        largest = max(
            (span for span in shares if span != "compute"), key=shares.__getitem__
        )
    return COST_DESCRIPTIONS[largest].format(format_percent(shares[largest]))


def describe_misses(summaries: Sequence[ConfigSummary]) -> str:
    """Return a sentence listing algorithms that missed the target in any run."""
    missing = [
        summary
        for summary in candidates(summaries)
        if summary.group.reached < len(summary.group.runs)
    ]
    if not missing:
        return ""
    factors = missing[0].group.first.trial.factors
    steps, seconds = factors.get("budget.steps"), factors.get("budget.seconds")
    budget = f"within {steps} steps per worker" if steps else "within the budget"
    if steps and seconds:
        budget += f" or {format_number(seconds)} s"
    names = ", ".join(summary.algorithm for summary in missing)
    return f"Missed the target {budget} in at least one repeat: {names}."


def leaders(summaries: Sequence[ConfigSummary]) -> list[str]:
    """Return the report's winner, followed by the algorithms that may be as fast.

    The list is empty if no algorithm reached the target in most repeats.
    """
    return [
        summary.algorithm
        for decided in verdict.decide(candidates(summaries))[:1]
        for summary in decided.leaders
    ]


def describe_winner(summaries: Sequence[ConfigSummary]) -> str:
    """Return the report's verdict: the winner, its margin and how certain that is."""
    return " ".join(decided.sentence for decided in verdict.decide(summaries))


def describe_run_length(summaries: Sequence[ConfigSummary]) -> str:
    """Return the report's caveat if the runs are too short for long training."""
    ranked = sort_by_time(candidates(summaries))
    return short_run_caveat([ranked]) if leaders(summaries) else ""


def describe_overlap(summaries: Sequence[ConfigSummary]) -> str:
    """Return the winner's speedup over AllReduce-SGD with overlap, if both ran."""
    order = [s for s in sort_by_time(candidates(summaries)) if median_seconds(s) < inf]
    for summary in order[1:]:
        if summary.group.first.trial.algorithm == OVERLAPPED_BASELINE:
            speedup = paired_speedup(order[0], summary)
            return (
                "Its speedup vs. AllReduce-SGD with overlap is "
                f"{format_number(speedup)} {TIMES}."
            )
    return ""


def describe_sensitivity(
    summaries: Sequence[ConfigSummary],
    variations: Mapping[str, Sequence[ConfigSummary]],
) -> str:
    """Describe whether the winner changes under alternative conditions.

    Parameters
    ----------
    summaries : sequence of ConfigSummary
        Results under the main condition.
    variations : mapping of str to sequence of ConfigSummary
        Results under each alternative condition, keyed by its description.
    """
    first = leaders(summaries)[:1]
    leading = {variation: leaders(runs) for variation, runs in variations.items()}
    unknown = [variation for variation, names in leading.items() if not names]
    winners = {
        variation: "" if names[:1] == first else names[0]
        for variation, names in leading.items()
        if names
    }
    sentences = []
    if others := [
        f"{name} with {variation}" for variation, name in winners.items() if name
    ]:
        sentences.append(f"The winner would be {', and '.join(others)}.")
    elif winners:
        listed = join_names(list(winners), "or")
        sentences.append(f"The winner is unchanged with {listed}.")
    if unknown:
        conditions = ", or with ".join(unknown)
        sentences.append(f"No algorithm reaches the target with {conditions}.")
    return " ".join(sentences)
