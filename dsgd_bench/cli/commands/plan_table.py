"""Table printed by ``plan``: the estimated cost of a study's trials."""

from collections.abc import Sequence

from rich import box
from rich.table import Table
from rich.text import Text

from dsgd_bench.analysis import labels, recorded_series
from dsgd_bench.cli.console import console, duration, print_whole, size
from dsgd_bench.config import naming
from dsgd_bench.host import environment
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import plan

WORDS = ("algorithm", "slowdown", "graph")
NUMBERS = (
    "ranks",
    "repeats",
    "model size",
    "spectral gap",
    "messages\nper step",
    "sent\nper step",
    "memory\nper rank",
    "seconds",
)
"""Headings of the numeric columns."""


def print_plan(study: Study) -> None:
    """Print the estimated cost of a study's trials, and the total."""
    costs = plan.estimate_costs(study)
    out = console()
    print_whole(out, _plan_table(study, costs))
    for trial, reason in study.excluded:
        out.print(f"excluded: {naming.description(trial)}: {reason}", soft_wrap=True)
    short = [sentence for cost in costs for sentence in _short_recordings(cost)]
    for sentence in dict.fromkeys([*map(_evaluation, costs), *short]):
        out.print(sentence, soft_wrap=True)
    largest = max((cost.memory or 0 for cost in costs), default=0)
    if largest:
        available = environment.available_memory()
        left = "" if available is None else f" of {size(available)} available"
        out.print(f"memory per simulation process: at most {size(largest)}{left}")
        out.print(f"{_trials(costs)}; nothing was simulated")
        return
    known = [cost.seconds for cost in costs if cost.seconds is not None]
    total = duration(sum(known)) if len(known) == len(costs) else "unknown"
    core_hours = sum((c.seconds or 0) * c.trial.ranks for c in costs) / 3600
    out.print(
        f"{_trials(costs)}, estimated duration {total}, "
        f"{core_hours:.2f} rank-hours; nothing was run"
    )


def _trials(costs: Sequence[plan.TrialCost]) -> str:
    return f"{len(costs)} trial{'s' * (len(costs) != 1)}"


def _plan_table(study: Study, costs: Sequence[plan.TrialCost]) -> Table:
    """Return a table with one row per configuration and its number of repeats."""
    table = Table(
        box=box.SIMPLE_HEAD, title=f"study {study.name}", title_justify="left"
    )
    for heading in WORDS:
        table.add_column(heading)
    for heading in NUMBERS:
        table.add_column(Text(heading), justify="right")
    groups: dict[tuple[str, str, int, int, str], list[plan.TrialCost]] = {}
    cases = _cases([cost.trial for cost in costs])
    for cost, case in zip(costs, cases, strict=True):
        t = cost.trial
        key = (
            naming.label(t.algorithm),
            naming.slowdown(t),
            t.ranks,
            cost.model_bytes,
            case,
        )
        groups.setdefault(key, []).append(cost)
    for (label, slowdown, ranks, model, case), group in sorted(groups.items()):
        first = group[0]
        sent, gap, seconds = first.bytes_per_step, first.spectral_gap, first.seconds
        messages = first.messages_per_step
        table.add_row(
            f"{label}, {case}" if case else label,
            slowdown,
            first.graph,
            str(ranks),
            str(len(group)),
            size(model),
            "" if gap is None else f"{gap:.3f}",
            "" if messages is None else f"{messages:.3g}",
            "varies" if sent is None else size(sent),
            size(first.memory_per_rank),
            "unknown" if seconds is None else f"{seconds:.1f}",
        )
    return table


def _evaluation(cost: plan.TrialCost) -> str:
    """Describe the evaluation of a trial in one sentence."""
    measure, extent = cost.trial.measure, cost.evaluation
    curve = (
        f"evaluation: a loss curve of at most {extent.intervals(measure) + 1} points"
    )
    curve += " and a search for the target" * measure.has_target
    if cost.held is None:
        return f"{curve}, in closed form"
    if not extent.sample:
        return (
            f"{curve}, on all {cost.samples:,} training samples and {cost.held:,}"
            " held-out samples"
        )
    return (
        f"{curve}, on a subset of {extent.sample:,} of {cost.samples:,} training"
        f" samples and on all {cost.held:,} held-out samples; set measure.sample = 0"
        " for exact losses"
    )


def _short_recordings(cost: plan.TrialCost) -> list[str]:
    """Return warnings on speed or bandwidth recordings that start late or end early."""
    seconds = (cost.seconds or 0.0) - plan.TRIAL_OVERHEAD_SECONDS
    factors = labels.config_settings(cost.trial)
    late = [
        f"{each.key}: has no effect before {each.first:g} s, and a trial takes about "
        f"{seconds:.4g} s; write times as seconds since the start of the run"
        for each in recorded_series.starting_after(seconds, factors)
    ]
    return late + [
        f"{each.key}: the recording ends at {each.last:g} s, but a trial takes about "
        f"{seconds:.4g} s; {each.afterwards}"
        for each in recorded_series.ending_before(seconds, factors)
    ]


def _cases(trials: Sequence[Trial]) -> list[str]:
    """Return a label for each trial that lists the other swept settings."""
    factors = [labels.config_settings(trial) for trial in trials]
    varying = [name for name in labels.varying_keys(factors) if name != "ranks"]
    return [labels.format_settings(each, varying) for each in factors]
