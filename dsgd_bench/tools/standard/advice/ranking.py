"""The rule that names the leader of a condition at one size, or the tied ones.

One entry beats another if the interval of its speedup excludes 1. That interval also
covers the ranges of the predicted costs, and the other's time on a quiet machine.
Entries that nothing beats are tied.
"""

from collections.abc import Mapping, Sequence
from math import inf
from statistics import median
from typing import NamedTuple

from dsgd_bench.algorithms import BASELINE
from dsgd_bench.analysis.metrics.disturbance import DISTURBED
from dsgd_bench.analysis.metrics.run_record import undisturbed_fraction
from dsgd_bench.analysis.stats.medians import Interval
from dsgd_bench.analysis.stats.speedup_interval import (
    MINOR_GAIN,
    SHIPPED_ALLOWANCE,
    TUNING_ALLOWANCE,
    estimate_speedup,
)
from dsgd_bench.analysis.unlike_jobs import UNLIKE_JOBS, find_slower_jobs
from dsgd_bench.config.standard.benchmark_forms import FORMS
from dsgd_bench.tools.standard.advice.grid import GridEntry, ResultGrid
from dsgd_bench.tools.standard.advice.rows import Situation

MIN_LEAD = 1.02
"""Ratio of two times below which the advice prefers the simpler choice."""

ONE_RANK = "a single rank exchanges nothing"
ONE_REPEAT = "one repeat cannot tell a lead from noise"
INCOMPLETE = "some trials have not finished"
NOTHING_RANKED = "no algorithm has a valid result"


class Standing(NamedTuple):
    """The outcome of one situation.

    Attributes
    ----------
    ranked : tuple of GridEntry
        The valid rows, the fastest first.
    leaders : tuple of GridEntry
        The single leader, or the tied ones, of which the first is recommended.
    obstacle : str
        The reason why there is no leader, as a clause.
    withheld : GridEntry or None
        The row with the fewest hours, if its lead depends on a low weight of delay,
        or if it is not usable.
    """

    situation: Situation
    ranked: tuple[GridEntry, ...]
    leaders: tuple[GridEntry, ...] = ()
    obstacle: str = ""
    withheld: GridEntry | None = None

    @property
    def winner(self) -> str:
        """The recommended row; empty without a leader."""
        return self.leaders[0].row if self.leaders else ""

    @property
    def baseline(self) -> GridEntry | None:
        """The best all-reduce, if it is ranked."""
        return next((entry for entry in self.ranked if entry.row == BASELINE), None)

    @property
    def rival(self) -> GridEntry | None:
        """The entry with which the winner is compared: all-reduce, or the next best."""
        if self.baseline and self.winner != BASELINE:
            return self.baseline
        others = (entry for entry in self.ranked if entry.row != self.winner)
        return next((entry for entry in others if entry.is_usable), None)

    def measure_speedup(
        self, first: GridEntry, second: GridEntry, *, if_quiet: bool = True
    ) -> Interval:
        """Return the speedup of `first`, with its interval widened for all rivals.

        With `if_quiet`, `second` is credited with the time that other processes took.
        """
        own, other = _scale_repeats(first), _scale_repeats(second)
        ratios = [other.get(x, 1.0) / own.get(x, 1.0) for x in sorted({*own, *other})]
        allowance = SHIPPED_ALLOWANCE
        if (
            len(ratios) < 2
        ):  # a simulation repeats exactly, unless its delays are random
            ratios = [1.0, 1.0]
            if any(run.trial.random_slowdown for run in (*first.runs, *second.runs)):
                allowance = TUNING_ALLOWANCE
        rivals = sum(x.row != BASELINE and not x.is_alone for x in self.ranked)
        low, high = estimate_speedup(
            ratios, allowance=allowance, comparisons=max(rivals, 1)
        ).bounds
        if if_quiet and second.runs:
            low *= median(map(undisturbed_fraction, second.runs))
        return Interval(
            second.cost.value / first.cost.value,
            low * second.cost.low / first.cost.high,
            high * second.cost.high / first.cost.low,
        )

    def beats(
        self, first: GridEntry, second: GridEntry, *, if_quiet: bool = True
    ) -> bool:
        """Return whether the interval of `measure_speedup` is above 1."""
        return self.measure_speedup(first, second, if_quiet=if_quiet).low > 1

    def leads(self, row: str) -> bool:
        """Return whether a row leads or ties."""
        return any(entry.row == row for entry in self.leaders)


def decide_standing(
    grid: ResultGrid,
    situation: Situation,
    straggler_costs: Mapping[str, float] | None = None,
) -> Standing:
    """Rank the rows of one situation; their costs with the slow rank break a tie."""
    cells = grid.cells(situation)
    ranked = tuple(sorted(grid.list_ranked(situation), key=lambda entry: entry.cost))
    is_outstanding = {*grid.rows, *(form.row for form in FORMS)} - {
        *cells,
        *grid.omitted_rows(situation),
    }
    standing = Standing(situation, ranked)
    leaders = _find_unbeaten(standing, if_quiet=True)
    compared = [*ranked, *grid.entries.get(situation, ())]
    obstacles = {
        ONE_RANK: situation.size.ranks == 1,
        INCOMPLETE: bool(is_outstanding) and not grid.is_complete,
        NOTHING_RANKED: all(entry.is_alone for entry in ranked),
        UNLIKE_JOBS: bool(find_slower_jobs(run for x in compared for run in x.runs)),
        ONE_REPEAT: len(ranked) > 1
        and _rests_on_one_run(grid.fixed_batch_cells(situation), leaders),
        DISTURBED: len(leaders) > len(_find_unbeaten(standing, if_quiet=False)),
    }
    if obstacle := next((text for text, holds in obstacles.items() if holds), ""):
        return Standing(situation, ranked, obstacle=obstacle)
    first = choose_advised(leaders, straggler_costs or {})
    baseline = standing.baseline
    is_open = any(entry is baseline for entry in leaders) and not first.is_alone
    if (
        baseline
        and is_open
        and standing.measure_speedup(first, baseline).high < MINOR_GAIN
    ):
        first = baseline
    tied = [entry for entry in leaders if entry is not first]
    fastest = ranked[0]
    is_doubted = fastest.cautious_cost > fastest.cost.value
    is_overtaken = any(entry.cautious_cost < fastest.cautious_cost for entry in leaders)
    withheld = fastest if is_doubted and is_overtaken and fastest is not first else None
    return Standing(situation, ranked, (first, *tied), withheld=withheld)


def choose_advised(
    entries: Sequence[GridEntry], straggler_costs: Mapping[str, float]
) -> GridEntry:
    """Return the entry to advise.

    The least estimate is the choice that the law's validation supports. Among entries
    that are about as fast, one node comes first, then all-reduce, and then the
    algorithm that is fastest with a slow rank.
    """
    least = min(entry.cautious_cost for entry in entries)
    close = [entry for entry in entries if entry.cautious_cost <= MIN_LEAD * least]

    def precedence(entry: GridEntry) -> tuple[bool, bool, float, float]:
        slowed = straggler_costs.get(entry.row, inf)
        return not entry.is_alone, entry.row != BASELINE, slowed, entry.cautious_cost

    return min(close, key=precedence)


def _find_unbeaten(standing: Standing, *, if_quiet: bool) -> list[GridEntry]:
    usable = [entry for entry in standing.ranked if entry.is_usable] or standing.ranked

    def is_beaten(entry: GridEntry) -> bool:
        return any(standing.beats(x, entry, if_quiet=if_quiet) for x in usable)

    return [entry for entry in usable if not is_beaten(entry)]


def _scale_repeats(entry: GridEntry) -> dict[tuple[int, int], float]:
    """Return the cost of each repeat and seed, over that at the median throughput."""
    rates = {
        (run.trial.repeat, run.trial.seed): rate
        for run in entry.runs
        if (rate := run.times.samples_per_second)
    }
    usual = median(rates.values() or [1.0])  # a derived entry has another throughput
    return {key: usual / rate for key, rate in rates.items()}


def _rests_on_one_run(
    measured: Mapping[str, GridEntry], leaders: Sequence[GridEntry]
) -> bool:
    """Return whether all leaders, or all rows, were `measured` only once."""
    is_single = {
        row: len(entry.runs) == 1 and entry.runs[0].fabric != "virtual"
        for row, entry in measured.items()
        if entry.is_ranked
    }
    return bool(is_single) and (
        all(is_single.values()) or all(is_single.get(x.row) for x in leaders)
    )
