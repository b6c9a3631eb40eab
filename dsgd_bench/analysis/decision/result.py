"""The one result of a condition, which every part of a report reads."""

from dataclasses import dataclass
from enum import StrEnum

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.estimate import RowTime


class Outcome(StrEnum):
    """The order of the best rival and the baseline; `AHEAD` is not significant."""

    WIN = "win"
    AHEAD = "ahead"
    TOO_CLOSE = "too close to call"
    TIE = "tie"
    UNRELIABLE = "unreliable"
    UNOPPOSED = "unopposed"
    NO_WINNER = "no winner"


class Basis(StrEnum):
    """The evidence for a result."""

    RUNS = "runs"
    NEW_SEEDS = "new seeds"
    SIMULATED_SEEDS = "simulated seeds"


class Remedy(StrEnum):
    """The step that would decide an open result."""

    CONFIRM = "confirm"
    ESTIMATE = "estimate"
    REPEATS = "repeats"


@dataclass(frozen=True)
class Result:
    """The comparison of a condition's best rival with its best all-reduce.

    Attributes
    ----------
    leader : ConfigSummary or None
        The row that wins, is ahead or is unopposed.
    rival, baseline : ConfigSummary or None
        The compared rows; without both kinds, the fastest row and the runner-up.
    speedup, interval
        The baseline's time over the rival's, and its 95 % confidence interval.
    is_bound : bool
        Whether the slower row missed the target, so that `speedup` is only a bound.
    seeds : int
        Number of the runs or seeds of the `basis`.
    factors : (float, float) or None
        The rival's relative throughput and samples, whose ratio is the speedup.
    times : tuple of RowTime
        The times that go with the result; no row has less than a `leader`.
    repeats : int
        Number of repeats that `Remedy.REPEATS` needs.
    """

    outcome: Outcome = Outcome.NO_WINNER
    leader: ConfigSummary | None = None
    rival: ConfigSummary | None = None
    baseline: ConfigSummary | None = None
    speedup: float | None = None
    interval: tuple[float, float] | None = None
    is_bound: bool = False
    basis: Basis = Basis.RUNS
    seeds: int = 0
    factors: tuple[float, float] | None = None
    times: tuple[RowTime, ...] = ()
    remedy: Remedy | None = None
    repeats: int = 0

    @property
    def winner(self) -> ConfigSummary | None:
        """The `leader`, if its lead is decided."""
        return self.leader if self.outcome is Outcome.WIN else None

    @property
    def is_over_all_reduce(self) -> bool:
        """Whether another algorithm is compared with all-reduce."""
        rival, baseline = self.rival, self.baseline
        has_baseline = baseline is not None and baseline.trial.is_all_reduce
        return has_baseline and rival is not None and not rival.trial.is_all_reduce

    @property
    def rival_leads(self) -> bool:
        """Whether another algorithm wins against all-reduce, or is ahead of it."""
        return self.is_over_all_reduce and self.leader is self.rival

    def record(self) -> dict[str, object]:
        """Return the result as JSON values."""
        rows = "winner", "leader", "rival", "baseline"
        values = (
            "speedup",
            "interval",
            "is_bound",
            "basis",
            "seeds",
            "remedy",
            "repeats",
        )
        return {
            "outcome": self.outcome,
            **{name: (row := getattr(self, name)) and row.algorithm for name in rows},
            **{name: getattr(self, name) for name in values},
        }
