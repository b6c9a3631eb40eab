"""The one result of a condition, which every part of a report reads."""

from dataclasses import dataclass, replace
from enum import StrEnum

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.estimate import RowTime
from dsgd_bench.analysis.metrics.run_record import per_epoch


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
    RACE = "race"


class Remedy(StrEnum):
    """The step that would decide an open result."""

    CONFIRM = "confirm"
    ESTIMATE = "estimate"
    REPEATS = "repeats"


@dataclass(frozen=True)
class PlainGain:
    """The speedup of a race's `best` row over plain DDP, on the seeds that both have.

    It `is_bound` if either row missed the target on one of them.
    """

    plain: ConfigSummary
    best: ConfigSummary
    speedup: float
    seeds: int
    is_bound: bool

    def record(self) -> dict[str, object]:
        """Return the speedup as JSON values."""
        return {
            "form": self.plain.algorithm,
            "best_choice": self.best.algorithm,
            "is_best": self.best is self.plain,
            "speedup": self.speedup,
            "seeds": self.seeds,
            "is_bound": self.is_bound,
        }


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
        Whether the slower row missed the target, so that `speedup` is only a bound. In
        a race, a miss of either row counts.
    seeds : int
        Number of the runs or seeds of the `basis`.
    factors : (float, float) or None
        The rival's relative throughput and samples, whose ratio is the speedup.
    times : tuple of RowTime
        The time of each row that has one on the `basis`.
    repeats : int
        Number of repeats that `Remedy.REPEATS` needs.
    close_rivals : tuple of ConfigSummary
        The other rivals that take at most 10 % longer than `rival`, fastest first.
    untold_speedup : float or None
        If `baseline` was told which ranks are slow, the rival's speedup over the best
        all-reduce that was not. None if there is no such time.
    plain : PlainGain or None
        The gain over plain DDP, if a race has timed it.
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
    close_rivals: tuple[ConfigSummary, ...] = ()
    untold_speedup: float | None = None
    plain: PlainGain | None = None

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

    @property
    def throughput_ratio(self) -> float | None:
        """The rival's throughput over the baseline's, even if one missed the target."""
        if self.factors:
            return self.factors[0]
        if self.rival is None or self.baseline is None:
            return None
        rival_seconds = self.rival.compared.median(per_epoch)
        baseline_seconds = self.baseline.compared.median(per_epoch)
        if not (rival_seconds and baseline_seconds):
            return None
        return baseline_seconds / rival_seconds

    def swap_sides(self) -> "Result":
        """Return the same comparison with `rival` and `baseline` exchanged."""
        result = replace(self, rival=self.baseline, baseline=self.rival)
        if self.speedup:
            result = replace(result, speedup=1 / self.speedup)
        if self.interval:
            low, high = self.interval
            result = replace(result, interval=(1 / high, 1 / low))
        if self.factors:
            throughput, samples = self.factors
            result = replace(result, factors=(1 / throughput, 1 / samples))
        return result

    def record(self) -> dict[str, object]:
        """Return the result as JSON values."""
        return {
            "outcome": self.outcome,
            "winner": _get_label(self.winner),
            "leader": _get_label(self.leader),
            "rival": _get_label(self.rival),
            "baseline": _get_label(self.baseline),
            "speedup": self.speedup,
            "interval": self.interval,
            "is_bound": self.is_bound,
            "basis": self.basis,
            "seeds": self.seeds,
            "remedy": self.remedy,
            "repeats": self.repeats,
            "close_rivals": [config.algorithm for config in self.close_rivals],
            "is_provisional": False,  # only 0.13.0 had such results
        }


def _get_label(config: ConfigSummary | None) -> str | None:
    return config.algorithm if config else None
