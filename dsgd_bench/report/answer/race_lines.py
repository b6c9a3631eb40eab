"""The sentences that only a race needs: on plain DDP, misses and crashed rivals."""

from collections.abc import Sequence

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.result import PlainGain, Result
from dsgd_bench.io.omission_reason import FAILURE_CAUSE
from dsgd_bench.io.phrases import join_names, pluralize
from dsgd_bench.report.answer import names
from dsgd_bench.report.answer.grid import Column
from dsgd_bench.report.answer.ratios import format_ratio
from dsgd_bench.report.tables.numbers import format_range
from dsgd_bench.spec.cell import MISS_FACTOR

PLAIN_DDP = "plain DDP"


def describe_best_choice(columns: Sequence[Column]) -> list[str]:
    """Return how much faster than plain DDP the best choice is in the shown columns."""
    gains: list[PlainGain] = []
    gaining, best, level = [], [], []
    for column in columns:
        result = column.verdict.result
        if (gain := result.plain) is None:
            continue
        if gain.best is gain.plain:
            best.append(column)
        elif result.keeps_plain_ddp:
            level.append(column)
        else:
            gaining.append(column)
            gains.append(gain)

    sentences = []
    if gains:
        choices = {_name_choice(gain.best) for gain in gains}
        name = f", {choices.pop()}," if len(choices) == 1 else ""
        ratio = format_range([f"{gain.speedup:.1f}" for gain in gains])
        hedge = _hedge(gains[0]) if len(gains) == 1 else ""
        sentences.append(
            f"The best choice{name} is {hedge or 'about'} {ratio} times as fast as"
            f" {PLAIN_DDP}{names.name_conditions(gaining, columns)}."
        )
    if best:
        place = names.name_conditions(best, columns)
        sentences.append(f"Plain DDP is the best choice{place}.")
    if level:
        place = names.name_conditions(level, columns)
        sentences.append(f"No choice is clearly faster than {PLAIN_DDP}{place}.")
    return sentences


def _name_choice(config: ConfigSummary) -> str:
    is_form = config.trial.is_all_reduce and not config.trial.cell.is_ddp_hook
    return f"the best {names.ALL_REDUCE}" if is_form else config.name


def name_bound(faster_misses: int, slower_misses: int) -> str:
    """Return "at least" or "at most" if only one of two rows has missed the target."""
    if bool(faster_misses) == bool(slower_misses):
        return ""
    return "at least" if slower_misses else "at most"


def _hedge(gain: PlainGain) -> str:
    return name_bound(gain.best.group.misses, gain.plain.group.misses)


def describe_plain_gain(result: Result) -> str:
    """Return the best all-reduce's speedup over plain DDP, with its seeds."""
    gain = result.plain
    if gain is None or gain.best is gain.plain or gain.plain is result.baseline:
        return ""
    all_reduce = result.baseline or gain.best
    ratio = format_ratio(gain.all_reduce_speedup)
    misses = all_reduce.group.misses, gain.plain.group.misses
    if any(misses):
        ratio = f"{name_bound(*misses) or 'about'} {ratio}"
    return (
        f"On {pluralize(gain.seeds, 'seed')}, {_name_choice(all_reduce)} was {ratio}"
        f" times as fast as {PLAIN_DDP}."
    )


def describe_misses(result: Result) -> str:
    """Return the leaders' misses, and how the speedup counts them."""
    clauses: list[str] = []
    for row in result.rival, result.baseline:
        if row and row.group.misses:
            verb = "diverged" if row.group.statuses["diverged"] else "missed the target"
            if 0 < row.group.statuses["diverged"] < row.group.misses:
                verb += " or missed the target"
            name = (names.name_side if clauses else names.name_subject)(row, result)
            seeds = pluralize(len(row.group.runs), "seed")
            clauses.append(f"{name} {verb} on {row.group.misses} of {seeds}")
    if not (clauses and result.is_bound):
        return ""
    return (
        f"{', and '.join(clauses)}. Such a run counts as {MISS_FACTOR} times its"
        " budget, so the speedup is only a bound."
    )


def describe_crashed(columns: Sequence[Column]) -> str:
    """Return the rivals that are left out because they never finished a run."""
    crashed: set[str] = set()
    for column in columns:
        crashed.update(
            x.name for x in column.omitted if x.reason.cause == FAILURE_CAUSE
        )
    if not crashed:
        return ""
    verb = "is" if len(crashed) == 1 else "are"
    return f"{join_names(sorted(crashed))} crashed, and {verb} left out."
