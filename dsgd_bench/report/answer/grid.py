"""A study as one grid of rows, sizes and conditions, for its table and key figures."""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.display_names import name_slowdowns, read_slow_links
from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.analysis.size_sweeps import choose_size_unit, list_condition_keys
from dsgd_bench.analysis.ties import Closeness
from dsgd_bench.analysis.winners import median_seconds, speedup_bound
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.report.answer.verdict import Verdict
from dsgd_bench.report.tables.numbers import format_si
from dsgd_bench.slowdowns.kinds import kind_of
from dsgd_bench.spec.own_batch import list_replaced_keys
from dsgd_bench.spec.trial import SlowdownSpec, format_bit_rate

LARGE_MESSAGES, THROTTLED = "large messages", "throttled"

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
        """The condition as it follows "with" in a sentence."""
        if self.slowdown == THROTTLED:
            return f"{self.settings} on {THROTTLED} links"
        return self.condition

    @property
    def short_phrase(self) -> str:
        """The `phrase` without the throttling, for a second mention."""
        return self.settings if self.slowdown == THROTTLED else self.condition

    @property
    def full_phrase(self) -> str:
        """The `phrase`, with the mean of random delays or the throttled bandwidth."""
        if self.slowdown == THROTTLED:
            bandwidth = format_si(read_slow_links(self.trial).bandwidth, "bit/s")
            return f"{self.settings} at {bandwidth}"
        factors = self.trial.factors
        if factors.get("slowdown.kind") != "heavy-tailed":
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
    unit, keys = choose_size_unit(configs), list_condition_keys(trials)
    slowdowns = name_slowdowns(trials)
    large = {
        (trial.factors[labels.PARAMETERS_KEY], trial.slowdown)
        for trial in trials
        if labels.PARAMETERS_KEY in trial.factors
    }
    has_large_condition = labels.PARAMETERS_KEY in keys and len(large) == 1
    if has_large_condition:
        keys.remove(labels.PARAMETERS_KEY)
    elif list(slowdowns) == ["none"]:
        slowdowns["none"] = ""

    columns = []
    for verdict in verdicts:
        rivals = [config.trial for config in verdict.configs]
        trial = min(rivals, key=lambda rival: len(list_replaced_keys(rival.factors)))
        rates = {key: format_bit_rate(rate) for key, rate in _read_rates(trial, keys)}
        settings = labels.format_settings({**trial.factors, **rates}, keys)
        slowdown = slowdowns[trial.slowdown]
        if has_large_condition and labels.PARAMETERS_KEY in trial.factors:
            settings = ", ".join(filter(None, (settings, LARGE_MESSAGES)))
            short_names = {"none": "", read_slow_links(trial).label: THROTTLED}
            slowdown = short_names.get(trial.slowdown, slowdown)
        size = trial.ranks // unit.ranks
        columns.append(Column(verdict, size, unit.name, settings, slowdown))

    # The largest size is the most likely to have every condition.
    largest_first = sorted(columns, key=lambda column: -column.size)
    largest_first.sort(key=lambda column: _read_rates(column.trial, keys))
    order = [column.condition for column in largest_first]
    return sorted(columns, key=lambda x: (order.index(x.condition), x.size))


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
