"""The verdicts of a benchmark, for summary.json, FOM lines and the Python API."""

from collections.abc import Collection
from dataclasses import dataclass, field
from math import inf
from typing import Any

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.verdict import Certainty, Verdict
from dsgd_bench.analysis.metrics.disturbance import DISTURBED
from dsgd_bench.analysis.metrics.handicaps import describe_handicap
from dsgd_bench.io.escape import token
from dsgd_bench.io.fom_line import FigureOfMerit
from dsgd_bench.io.phrases import join_names
from dsgd_bench.tools.standard.advice import ranking
from dsgd_bench.tools.standard.advice.grid import GridEntry, ResultGrid
from dsgd_bench.tools.standard.advice.ranking import Standing
from dsgd_bench.tools.standard.advice.rows import CONDITIONS

WINNER, TIED, BEHIND = "winner", "tied", "behind"


@dataclass(frozen=True, repr=False, kw_only=True)
class BenchmarkVerdict(Verdict):
    """The verdict of one condition at one size.

    Among tied rows, the winner is the recommended one. If one node alone or a derived
    form wins, which is not a configuration, only `standing` and `record` name it.

    Attributes
    ----------
    leaders : tuple
        The configurations of the standing's leaders; None for one that has none.
    slowdown : str
        Label of the slowdown. There are no `configs` if every row is derived.
    quantity : str
        Name of the ranked quantity.
    seconds_per_cost : float
        The factor that converts an entry's cost into the seconds of `quantity`.
    figures : dict
        The exported values of each ranked row.
    remedies : list of dict
        On a cluster with faults, the best choices as it is and with each remedy.
    present_run : dict or None
        The figures of the user's DDP run, if its global batch is known.
    """

    standing: Standing
    leaders: tuple[ConfigSummary | None, ...]
    slowdown: str
    quantity: str
    seconds_per_cost: float
    figures: dict[str, dict[str, Any]]
    remedies: list[dict[str, Any]] = field(default_factory=list)
    present_run: dict[str, Any] | None = None

    @property
    def winner(self) -> ConfigSummary | None:
        """The recommended configuration."""
        return self.leaders[0] if self.leaders else None

    @property
    def fastest(self) -> ConfigSummary | None:
        """The configuration with the least predicted time, if there is a ranking."""
        first = self.standing.ranked[0] if self.standing.leaders else None
        return None if first is None or first.is_alone else first.config

    @property
    def tied(self) -> tuple[ConfigSummary, ...]:
        """The other configurations that nothing beats."""
        return tuple(filter(None, self.leaders[1:]))

    @property
    def certainty(self) -> Certainty:
        """The strength of the evidence for the leader."""
        return assess_certainty(self.standing, self.doubts)

    @property
    def measure(self) -> str:
        return self.quantity

    @property
    def seconds(self) -> float | None:
        leaders = self.standing.leaders
        if not (leaders and self.seconds_per_cost):
            return None
        return leaders[0].cost.value * self.seconds_per_cost

    def record(self) -> dict[str, object]:
        """Return the verdict as JSON values, with the figures of all ranked rows."""
        (condition, size), leaders = self.standing.situation, self.standing.leaders
        names = [_name_algorithm(entry) for entry in leaders]
        record = super().record()
        if leaders and (rival := self.standing.rival):
            speedup, low, high = self.standing.measure_speedup(leaders[0], rival)
            record |= {
                "rival": _name_algorithm(rival),
                "speedup": speedup,
                "speedup_interval": (low, high) if high < inf else None,
                "speedup_is_significant": low > 1 and not self.doubts,
            }
        fastest = self.standing.ranked[0] if leaders else None
        seconds = fastest.cost.value * self.seconds_per_cost if fastest else 0.0
        return record | {
            "fastest": _name_algorithm(fastest) if fastest else None,
            "fastest_seconds": seconds or None,
            "slowdown": self.slowdown,
            "winner": names[0] if names else None,
            "tied": names[1:],
            "condition": condition,
            **size._asdict(),
            "row": self.standing.winner or None,
            "tied_rows": [entry.row for entry in leaders[1:]],
            "accumulation": leaders[0].accumulation if leaders else None,
            "doubts": list(self.doubts),
            "ranking": [self.figures[entry.row] for entry in self.standing.ranked],
            "remedies": self.remedies,
            "present_run": self.present_run,
            "result": None,
        }

    def list_figures(self, prefix: str = "") -> list[FigureOfMerit]:
        """Return a line for each leader: its hours, or else its useful throughput."""
        condition, size = self.standing.situation
        if condition not in CONDITIONS:  # these names have the slowdown's full label
            condition = self.slowdown
        where = f"nodes={size.nodes},ranks={size.ranks},condition={token(condition)}"
        lines = []
        for entry in self.standing.leaders:
            values = self.figures[entry.row]
            name = f"{values['standing']}[{prefix}{token(entry.row)},{where}]"
            if hours := values.get("hours_to_target"):
                lines.append(FigureOfMerit(name, hours, "h"))
            else:
                useful = values["useful_samples_per_second"]
                rate = 1.0 / entry.cost.value if self.seconds_per_cost else useful
                lines.append(FigureOfMerit(name, rate, "1/s"))
        return lines


def name_place(entry: GridEntry, standing: Standing) -> str | None:
    """Return whether an entry is the winner, tied or behind; None if not ranked.

    A derived leader passes its place to the configuration from which it was derived.
    """
    if not (standing.leaders and entry.is_ranked):
        return None
    form = entry.form.at_full_width()
    is_leader = [
        form == leader.form.at_full_width() and entry.config is leader.config
        for leader in standing.leaders
    ]
    if is_leader[0]:
        return WINNER
    return TIED if any(is_leader) else BEHIND


def find_doubts(
    standing: Standing, grid: ResultGrid, invalid: Collection[str]
) -> tuple[str, ...]:
    """Return the reasons not to rely on a leader; `invalid` lists ids of trials."""
    cells = grid.cells(standing.situation).values()
    unranked = [x.row for x in cells if x.status in ("damaged", "failed", "short")]
    unverified = [x.row for x in cells if any(r.trial.id in invalid for r in x.runs)]
    doubts = {
        f"there is no valid result of {join_names(unranked)}": unranked,
        f"runs of {join_names(unverified)} fail verification": unverified,
    }
    if not standing.leaders:
        return ()
    # The all-reduce side loses to a rival, and all rivals lose to all-reduce.
    leading = {run.trial.is_all_reduce for run in standing.leaders[0].runs}
    losers = {
        entry.row: [run for run in entry.runs if run.trial.is_all_reduce not in leading]
        for entry in cells
    }
    handicap = describe_handicap([run for entry in cells for run in entry.runs], losers)
    found = [text for text, rows in doubts.items() if rows]
    return (*found, handicap) if handicap else tuple(found)


def assess_certainty(standing: Standing, doubts: Collection[str]) -> Certainty:
    """Return the strength of the evidence for the leader."""
    if not standing.leaders:
        by_obstacle = {
            ranking.ONE_REPEAT: Certainty.SINGLE_RUN,
            DISTURBED: Certainty.INCONCLUSIVE,
        }
        return by_obstacle.get(standing.obstacle, Certainty.NO_WINNER)
    if len(standing.leaders) > 1:
        return Certainty.TIE
    if doubts:
        return Certainty.INCONCLUSIVE
    if len(standing.ranked) == 1:
        return Certainty.UNOPPOSED
    is_single = all(len(entry.runs) <= 1 for entry in standing.ranked)
    return Certainty.SINGLE_RUN if is_single else Certainty.SIGNIFICANT


def _name_algorithm(entry: GridEntry) -> str:
    if entry.is_alone:
        return entry.row
    return entry.config.algorithm if entry.config else entry.form.title
