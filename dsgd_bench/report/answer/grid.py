"""The verdicts of a study, arranged by size and by a condition in plain words."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from math import inf

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.labels import failure_settings
from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.analysis.size_sweeps import name_conditions
from dsgd_bench.analysis.winners import median_seconds, speedup_bound
from dsgd_bench.config.naming import failures_label
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.report.answer.verdict import Verdict, paired_speedup
from dsgd_bench.report.conditions import count_config_nodes

NO_SLOWDOWN = "no slowdown"


@dataclass(frozen=True)
class Standing:
    """The verdict of one column in the table of times.

    Attributes
    ----------
    verdict : Verdict
        The ranking.
    size : int
        The number of nodes or ranks.
    unit : str
        "node" if the nodes tell the study's sizes apart, and otherwise "rank".
    slowdown : str
        The slowdown, such as "one rank 10 times slower"; empty if the study has none.
    case : str
        The other settings that vary at this size; usually empty.
    """

    verdict: Verdict
    size: int
    unit: str
    slowdown: str
    case: str

    @property
    def trial(self) -> TrialInfo:
        """One of the trials, for the settings that all share."""
        return self.verdict.configs[0].group.first.trial

    @property
    def is_undisturbed(self) -> bool:
        """Whether nothing is slowed down or fails."""
        return self.trial.slowdown == "none"

    @property
    def condition(self) -> str:
        """The case and the slowdown."""
        return ", ".join(filter(None, (self.case, self.slowdown)))

    @property
    def place(self) -> str:
        """The start of a sentence, such as "On 8 nodes with random delays"."""
        size = f"On {pluralize(self.size, self.unit)}"
        return f"{size} with {self.condition}" if self.condition else size

    @property
    def leaders(self) -> list[ConfigSummary]:
        """The winner and the algorithms that tie with it."""
        winner = self.verdict.winner
        return [winner, *self.verdict.tied] if winner else []

    @property
    def best_all_reduce(self) -> ConfigSummary | None:
        """The fastest ranked form of all-reduce, which may have missed the target."""
        ranked = [*self.leaders, *self.verdict.behind]
        return next(filter(is_all_reduce, ranked), None)

    @property
    def gain(self) -> float:
        """The winner's speedup over the best all-reduce; 1 if there is no such lead."""
        winner, baseline = self.verdict.winner, self.best_all_reduce
        if not (winner and baseline) or any(map(is_all_reduce, self.leaders)):
            return 1.0
        if median_seconds(baseline) == inf:
            return speedup_bound(winner, baseline) or 1.0
        return paired_speedup(winner, baseline)


def is_all_reduce(config: ConfigSummary) -> bool:
    """Return whether an algorithm is a form of AllReduce-SGD."""
    facts = config.group.first.trial.facts
    if facts is None:
        return False
    return facts.traffic == "all-reduce" and facts.traits >= {
        "identical",
        "mean-preserving",
    }


def list_standings(verdicts: Sequence[Verdict]) -> list[Standing]:
    """Return one standing per verdict, ordered by condition and then by size."""
    trials = [verdict.configs[0].group.first.trial for verdict in verdicts]
    ranks = [trial.ranks for trial in trials]
    nodes = [count_config_nodes(verdict.configs) for verdict in verdicts]
    pairs = set(zip(ranks, nodes, strict=True))
    counts_nodes = max(nodes) > 1 and all(nodes) and len(set(nodes)) == len(pairs)
    sizes, unit = (nodes, "node") if counts_nodes else (ranks, "rank")

    slowdowns = name_slowdowns(trials)
    standings = []
    for index, condition in enumerate(name_conditions(trials)):
        label = trials[index].slowdown
        case = condition.removesuffix(NO_SLOWDOWN if label == "none" else label)
        case = case.removesuffix(", ")
        standing = Standing(verdicts[index], sizes[index], unit, slowdowns[label], case)
        standings.append(standing)

    # The largest size is the most likely to have every condition.
    largest_first = sorted(standings, key=lambda standing: -standing.size)
    order = [standing.condition for standing in largest_first]
    return sorted(standings, key=lambda x: (order.index(x.condition), x.size))


def select_cases(standings: Sequence[Standing], ids: Collection[str]) -> list[Standing]:
    """Return the standings of the cases that have these trials; all if none has."""
    cases = set()
    for standing in standings:
        runs = (run for config in standing.verdict.configs for run in config.group.rows)
        if any(run.trial.id in ids for run in runs):
            cases.add(standing.case)
    return [standing for standing in standings if not cases or standing.case in cases]


def find_undisturbed(
    standing: Standing, standings: Sequence[Standing]
) -> Standing | None:
    """Return the standing of the same size and case without a slowdown, if any."""
    for other in standings:
        is_alike = (other.size, other.case) == (standing.size, standing.case)
        if is_alike and other.is_undisturbed:
            return other
    return None


def name_slowdowns(trials: Sequence[TrialInfo]) -> dict[str, str]:
    """Return plain words for each slowdown label, unless they would be ambiguous."""
    names = {trial.slowdown: _describe_slowdown(trial) for trial in trials}
    if list(names) == ["none"]:
        return {"none": ""}
    used = list(names.values())
    return {
        label: label if used.count(name) > 1 else name for label, name in names.items()
    }


def _describe_slowdown(trial: TrialInfo) -> str:
    if trial.slowdown == "none":
        return NO_SLOWDOWN
    settings = trial.factors
    has_slow_links = any(
        settings.get(f"slowdown.links.{x}") for x in ("seconds", "bandwidth")
    )
    if has_slow_links or failures_label(failure_settings(settings)):
        return trial.slowdown
    count = len(settings.get("slowdown.ranks", ()))
    ranks = {0: "all ranks", 1: "one rank"}.get(count, f"{count} ranks")
    if trial.slow_factor:
        return f"{ranks} {trial.slow_factor:g} times slower"
    if trial.has_random_delays:
        return f"random delays on {ranks}" if count else "random delays"
    return trial.slowdown
