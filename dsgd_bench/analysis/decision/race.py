"""The verdict of a raced condition, which its two leaders decide; see `sweep.race`."""

from collections.abc import Sequence
from dataclasses import replace
from math import inf

from dsgd_bench.analysis.aggregation import pair_by_repeat
from dsgd_bench.analysis.comparison import ConfigSummary, select_seeds
from dsgd_bench.analysis.decision.doubts import find_no_winner
from dsgd_bench.analysis.decision.estimate import RowTime
from dsgd_bench.analysis.decision.result import Basis, Outcome, PlainGain, Result
from dsgd_bench.analysis.decision.runners_up import measure_untold_speedup
from dsgd_bench.analysis.decision.verdict import Certainty, Verdict
from dsgd_bench.analysis.leader import Lead, split_speedup
from dsgd_bench.analysis.stats.medians import CONFIDENCE, Estimate
from dsgd_bench.analysis.stats.speedup_interval import estimate_speedup
from dsgd_bench.analysis.winners import median_epochs, median_seconds, sort_by_time


def rank_race(configs: Sequence[ConfigSummary]) -> tuple[ConfigSummary, ...]:
    """Return a raced condition's rows, the leaders first; none for another condition.

    A challenger may have the least time, because it ran only on lucky seeds.
    """
    ranking = sorted(sort_by_time(configs), key=lambda row: not row.is_leader)
    leaders = [row for row in ranking if row.is_leader]
    sides = {row.trial.is_all_reduce for row in leaders}
    if True not in sides or len(sides) < len(leaders):
        return ()
    can_decide = all(row.can_win and row.has_result for row in leaders)
    return tuple(ranking) if can_decide and not find_no_winner(leaders) else ()


def decide_race(verdict: Verdict) -> Verdict:
    """Return a verdict with its result, given the `configs` of `rank_race`."""
    faster, *others = [row for row in verdict.configs if row.is_leader]
    timed = [x for x in verdict.configs if x.can_win and median_seconds(x) < inf]
    times = tuple(RowTime(x, median_seconds(x), median_epochs(x)) for x in timed)
    seeds = len(faster.group.runs)
    result = Result(Outcome.UNOPPOSED, faster, basis=Basis.RACE, seeds=seeds)
    verdict = replace(verdict, winner=faster, certainty=Certainty.UNOPPOSED)

    if others:  # else every rival has crashed
        (slower,) = others
        result, lead = _compare_leaders(faster, slower)
        is_won = result.outcome is Outcome.WIN and not verdict.doubt_causes
        lead = replace(lead, significant=is_won)
        verdict = replace(
            verdict,
            certainty=Certainty.SIGNIFICANT if is_won else Certainty.INCONCLUSIVE,
            close=() if is_won else (slower,),
            lead=lead,
            leads=(lead,),
        )
    if verdict.doubt_causes:
        result = replace(result, outcome=Outcome.UNRELIABLE, leader=None)
    else:
        result = replace(result, plain=_compare_with_plain(faster, verdict.configs))
    untold = measure_untold_speedup(result, verdict.configs)
    return replace(verdict, result=replace(result, times=times, untold_speedup=untold))


def _compare_leaders(
    faster: ConfigSummary, slower: ConfigSummary
) -> tuple[Result, Lead]:
    speedups = _list_speedups(faster, slower)
    result = Result(Outcome.AHEAD, faster, faster, slower, basis=Basis.RACE)
    result, lead = replace(result, seeds=len(speedups)), Lead(slower, None, False)
    estimate = estimate_speedup(speedups) if speedups else None
    # A row that always missed is not faster merely because its budget ended early.
    if estimate and (slower.group.reached or estimate.speedup > 1):
        low, high = estimate.bounds
        ratio = Estimate(1 / estimate.speedup, 0.0, inf, len(speedups), None)
        if high < inf:
            ratio = replace(ratio, low=1 / high, high=1 / low, confidence=CONFIDENCE)
        lead = replace(lead, ratio=ratio, speedups=tuple(speedups))
        result = replace(
            result,
            outcome=Outcome.WIN if low > 1 else Outcome.TOO_CLOSE,
            leader=faster if low > 1 else None,
            speedup=lead.speedup,
            interval=lead.interval,
            is_bound=bool(faster.group.misses or slower.group.misses),
            factors=split_speedup(faster, lead),
        )
    # A speedup is always the rival's.
    return result.swap_sides() if faster.trial.is_all_reduce else result, lead


def _list_speedups(row: ConfigSummary, other: ConfigSummary) -> list[float]:
    """Return the other row's time over the first one's, on each seed that both have."""
    pairs = pair_by_repeat(row.group.runs, other.group.runs, lambda run: run)
    speedups = []
    for run, other_run in pairs:
        seconds = row.group.count_raced_seconds(run)
        other_seconds = other.group.count_raced_seconds(other_run)
        if seconds and other_seconds:
            speedups.append(other_seconds / seconds)
    return speedups


def _compare_with_plain(
    best: ConfigSummary, configs: Sequence[ConfigSummary]
) -> PlainGain | None:
    plain = next((row for row in configs if row.trial.cell.is_plain_ddp), None)
    speedups = _list_speedups(best, plain) if plain else []
    if not (plain and speedups):
        return None
    seeds = best.group.seeds & plain.group.seeds
    has_missed = any(select_seeds(row, seeds).group.misses for row in (best, plain))
    speedup = estimate_speedup(speedups).speedup
    return PlainGain(plain, best, speedup, len(speedups), is_bound=has_missed)
