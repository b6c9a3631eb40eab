"""A study as one grid of rows, sizes and conditions, for its table and key figures."""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import Any

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.estimate import SpeedupEstimate
from dsgd_bench.analysis.decision.verdict import Verdict
from dsgd_bench.analysis.display_names import (
    NO_SLOWDOWN,
    name_further_conditions,
    name_slowdowns,
    read_slow_links,
)
from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.analysis.size_sweeps import choose_size_unit, list_condition_keys
from dsgd_bench.analysis.ties import Closeness
from dsgd_bench.analysis.winners import median_seconds, speedup_bound
from dsgd_bench.config.cells.conditions import LARGE_MESSAGES_NAME
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.report.export.metrics import PRINTED
from dsgd_bench.report.tables.numbers import format_si
from dsgd_bench.slowdowns.kinds import kind_of
from dsgd_bench.spec.own_batch import list_replaced_keys
from dsgd_bench.spec.trial import SlowdownSpec, format_bit_rate

THROTTLED, SLOW_LINKS = "throttled", "slow links"

REACHED, MISSED, DIVERGED, FAILED = "reached", "missed", "diverged", "failed"


@dataclass(frozen=True)
class Column:
    """One condition at one size; its cells are the `Verdict.rows`.

    Attributes
    ----------
    verdict : Verdict
        The ranking.
    size, unit
        The number of nodes or ranks, and "node" or "rank".
    settings : str
        The settings that vary at one size, besides the slowdown; usually empty.
    slowdown : str
        The slowdown, such as "one rank 10 times slower"; empty if it does not vary.
    """

    verdict: Verdict
    size: int
    unit: str
    settings: str
    slowdown: str

    @property
    def trial(self) -> TrialInfo:
        """One of the trials, for the settings that all share."""
        return self.verdict.configs[0].trial

    @property
    def condition(self) -> str:
        """The settings and the slowdown."""
        return ", ".join(filter(None, (self.settings, self.slowdown)))

    @property
    def phrase(self) -> str:
        """The condition in a heading or a sentence, where throttled links are slow."""
        if self.slowdown == THROTTLED:
            return self.settings.replace(LARGE_MESSAGES_NAME, SLOW_LINKS)
        return self.condition

    @property
    def short_phrase(self) -> str:
        """For programs of 0.10.0; the same as `phrase`."""
        return self.phrase

    @property
    def full_phrase(self) -> str:
        """The `phrase`, with the mean of random delays or the throttled bandwidth."""
        if self.slowdown == THROTTLED:
            bandwidth = format_si(read_slow_links(self.trial).bandwidth, "bit/s")
            return f"{self.phrase} ({bandwidth})"
        factors = self.trial.factors
        if factors.get("slowdown.kind") != "heavy-tailed" or "(mean " in self.phrase:
            return self.phrase
        spec = SlowdownSpec(
            "heavy-tailed",
            factor=factors["slowdown.factor"],
            alpha=factors["slowdown.alpha"],
        )
        delay = kind_of(spec).slowest(1) - 1
        return f"{self.phrase} (mean {100 * delay:.0f} %)"

    @property
    def place(self) -> str:
        """The start of a sentence, such as "On 8 nodes with random delays"."""
        size = f"On {pluralize(self.size, self.unit)}"
        return f"{size} with {self.phrase}" if self.condition else size

    @property
    def gain(self) -> float:
        """The winner's speedup over the best all-reduce; 1 if there is no such lead."""
        winner, lead = self.verdict.winner, self.verdict.lead
        if not (winner and lead and self.verdict.beats_all_reduce):
            return 1.0
        return lead.speedup or speedup_bound(winner, lead.over) or 1.0


def list_columns(verdicts: Sequence[Verdict]) -> list[Column]:
    """Return one column per verdict, ordered by condition and then by size."""
    configs = [config for verdict in verdicts for config in verdict.configs]
    trials = [config.trial for config in configs]
    unit, further = choose_size_unit(configs), name_further_conditions(trials)
    keys = [key for key in list_condition_keys(trials) if key != labels.CONDITION_KEY]
    slowdowns = name_slowdowns(trials)
    if list(slowdowns) == ["none"] and not further:
        slowdowns["none"] = ""
    has_own_targets = any(trial.cell.problem for trial in trials) and (
        len({trial.target for trial in trials}) > 1
        and not any(key.startswith("measure.target") for key in keys)
    )

    columns = []
    for verdict in verdicts:
        rivals = [config.trial for config in verdict.configs]
        trial = min(rivals, key=lambda rival: len(list_replaced_keys(rival.factors)))
        rates = {key: format_bit_rate(rate) for key, rate in _read_rates(trial, keys)}
        name = further.get(trial.id, "")
        settings_by_key = {**trial.factors, **rates}
        if name.startswith(LARGE_MESSAGES_NAME):
            settings_by_key.pop(labels.PARAMETERS_KEY, None)
        parts = [
            labels.format_settings(settings_by_key, keys),
            trial.target if has_own_targets else "",
            name,
        ]
        has_namesake = trial.cell.table == "conditions" and any(
            further.get(x.id) == name and x.slowdown != trial.slowdown for x in trials
        )
        slowdown = slowdowns[trial.slowdown] if has_namesake or not name else ""
        if name == LARGE_MESSAGES_NAME and trial.slowdown != "none":
            is_throttled = trial.slowdown == read_slow_links(trial).label
            slowdown = THROTTLED if is_throttled else slowdowns[trial.slowdown]
        settings, size = ", ".join(filter(None, parts)), trial.ranks // unit.ranks
        columns.append(Column(verdict, size, unit.name, settings, slowdown))

    # The largest size is the most likely to have every condition.
    largest_first = sorted(columns, key=lambda column: -column.size)
    largest_first.sort(key=lambda column: _read_rates(column.trial, keys))
    largest_first.sort(key=_order_added_conditions)
    order = [column.condition for column in largest_first]
    return sorted(columns, key=lambda x: (order.index(x.condition), x.size))


def list_estimates(columns: Sequence[Column]) -> list[tuple[Column, SpeedupEstimate]]:
    """Return the estimates at the largest size, with the largest speedup first."""
    largest = max(column.size for column in columns)
    estimates = [
        (column, column.verdict.estimate)
        for column in columns
        if column.size == largest
        and isinstance(column.verdict.estimate, SpeedupEstimate)
    ]
    return sorted(estimates, key=lambda pair: -pair[1].speedup)


def _order_added_conditions(column: Column) -> tuple[bool, float]:
    """Put the added conditions last, and their link rates in descending order."""
    is_added = column.trial.cell.addition == "condition"
    return is_added, -read_slow_links(column.trial).bandwidth if is_added else 0.0


def describe_cells(columns: Sequence[Column]) -> dict[str, dict[str, Any]]:
    """Return the place of each trial's configuration in the table, by trial id."""
    cells: dict[str, dict[str, Any]] = {}
    for column in columns:
        verdict = column.verdict
        standings = {id(row): "behind" for row in verdict.behind}
        standings |= {id(row): "not decided" for row in verdict.close}
        standings |= {id(row): "tied" for row in verdict.tied}
        standings[id(verdict.winner)] = "winner"
        printed = set(map(id, verdict.rows))
        for config in verdict.configs:
            values = {
                "condition": column.condition or NO_SLOWDOWN,
                "row": config.name,
                "form": config.trial.label,
                "standing": standings.get(id(config)),
                PRINTED: id(config) in printed,
            }
            cells |= {run.trial.id: values for run in config.group.rows}
    return cells


def _read_rates(trial: TrialInfo, keys: Sequence[str]) -> list[tuple[str, float]]:
    """Return the network's bandwidths among `keys`, in bit/s."""
    return [
        (key, rate)
        for key in keys
        if key.startswith("network.")
        and key.endswith(".bandwidth")
        and (rate := trial.factors.get(key))
    ]


def choose_headline(columns: Sequence[Column]) -> Column:
    """Return the result without doubts, at the largest size, with the largest gain."""

    def preference(column: Column) -> tuple[bool, bool, int, float, float]:
        verdict, close = column.verdict, column.verdict.close_lead
        is_open = verdict.closeness is Closeness.SEEDS
        open_gain = close.speedup if close and is_open else None
        return (
            bool(verdict.winner),
            not verdict.doubts,
            column.size,
            column.gain,
            open_gain or 1.0,
        )

    return max(columns, key=preference)


def describe_outcome(config: ConfigSummary) -> str:
    """Return `REACHED` if a configuration has a time, or else the reason."""
    if median_seconds(config) < inf:
        return REACHED
    if not config.has_result:
        return FAILED
    return DIVERGED if config.group.statuses["diverged"] else MISSED
