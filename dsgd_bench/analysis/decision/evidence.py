"""The choice of the evidence that gives a condition's result: seeds, or the runs."""

from collections.abc import Sequence
from dataclasses import replace
from math import inf

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.confirmation import NEW_SEEDS, choose_pair
from dsgd_bench.analysis.decision.estimate import (
    RowTime,
    SpeedupEstimate,
    list_candidates,
)
from dsgd_bench.analysis.decision.result import Basis, Outcome, Remedy, Result
from dsgd_bench.analysis.decision.verdict import Verdict
from dsgd_bench.analysis.leader import count_required_runs, split_speedup
from dsgd_bench.analysis.stats.alpha_spending import LOOK_SHARES
from dsgd_bench.analysis.winners import (
    list_contenders,
    median_of_pair,
    median_seconds,
    speedup_bound,
)


def choose_result(
    verdict: Verdict, *, can_confirm: bool, lacks_baseline: bool
) -> Result:
    """Return the result of a verdict; `lacks_baseline` if an all-reduce has no time."""
    winner, estimate = verdict.winner, verdict.estimate
    if winner is None:
        return Result()
    # A clear estimate allows for disturbances, the only doubt that it can have.
    if isinstance(estimate, SpeedupEstimate) and (
        estimate.is_clear or not verdict.doubt_causes
    ):
        result = _read_estimate(estimate)
    elif verdict.leads:
        result = _read_runs(winner, verdict)
    else:
        time = _measure_time(winner, median_seconds(winner))
        result = Result(Outcome.UNOPPOSED, winner, times=(time,))
    result = replace(result, times=_add_other_rows(result, verdict.configs))

    if result.basis is Basis.SIMULATED_SEEDS:
        return result
    if lacks_baseline and not winner.trial.is_all_reduce:
        result = replace(result, speedup=None, interval=None, factors=None)
    if verdict.doubt_causes:
        return replace(result, outcome=Outcome.UNRELIABLE, leader=None)
    if result.outcome in (Outcome.AHEAD, Outcome.TOO_CLOSE):
        return _add_remedy(result, verdict, can_confirm=can_confirm)
    return result


def _read_estimate(estimate: SpeedupEstimate) -> Result:
    leader = estimate.leader if estimate.is_clear else None
    if estimate.is_clear_loss:
        leader = estimate.baseline
    return Result(
        Outcome.WIN if leader else Outcome.TOO_CLOSE,
        leader,
        estimate.leader,
        estimate.baseline,
        estimate.speedup,
        estimate.interval,
        basis=Basis.SIMULATED_SEEDS,
        seeds=estimate.seeds,
        factors=(estimate.throughput_ratio, estimate.sample_ratio),
        times=estimate.times,
    )


def _read_runs(winner: ConfigSummary, verdict: Verdict) -> Result:
    """Compare the measured winner with the best row of the other kind."""
    is_all_reduce = winner.trial.is_all_reduce
    opposed = [x for x in verdict.leads if x.over.trial.is_all_reduce != is_all_reduce]
    leads = opposed or verdict.leads
    lead, other = leads[0], leads[0].over
    # A rival must beat the best all-reduce, and any other winner all of its opponents.
    tested = leads[:1] if opposed and not is_all_reduce else leads
    outcome = Outcome.WIN if all(x.significant for x in tested) else Outcome.AHEAD
    if any(row is other for row in verdict.tied):
        outcome = Outcome.TIE
    elif any(row is x.over for row in verdict.leaders for x in leads):
        outcome = Outcome.TOO_CLOSE

    speedup = lead.speedup or speedup_bound(winner, other)
    interval, factors = lead.interval, split_speedup(winner, lead)
    rival, baseline = winner, other
    if opposed and is_all_reduce:
        rival, baseline, speedup = other, winner, speedup and 1 / speedup
        interval = interval and (1 / interval[1], 1 / interval[0])
        factors = factors and (1 / factors[0], 1 / factors[1])
    pair = zip((winner, other), median_of_pair(winner, other), strict=True)
    return Result(
        outcome,
        winner if outcome in (Outcome.WIN, Outcome.AHEAD) else None,
        rival,
        baseline,
        speedup,
        interval,
        is_bound=bool(speedup and not lead.speedup),
        basis=Basis.NEW_SEEDS if verdict.has_confirmation else Basis.RUNS,
        seeds=len(lead.speedups),
        factors=factors,
        times=tuple(_measure_time(row, time) for row, time in pair if time < inf),
    )


def _measure_time(config: ConfigSummary, seconds: float) -> RowTime:
    """Return a time with the epochs that a row's runs process in it."""
    pace = config.group.median(
        lambda run: run.target.seconds and (run.target.epochs or 0) / run.target.seconds
    )
    return RowTime(config, seconds, seconds * (pace or 0.0))


def _add_other_rows(
    result: Result, configs: Sequence[ConfigSummary]
) -> tuple[RowTime, ...]:
    """Return the times, with each other row at its measured ratio to its kind's best.

    Only a lucky seed can have put a row ahead of that, so such a row gets no time.
    """
    times = {id(time.config): time for time in result.times}
    for config in list_contenders(configs):
        anchor, baseline = result.rival or result.leader, result.baseline
        if baseline and baseline.trial.is_all_reduce == config.trial.is_all_reduce:
            anchor = baseline
        if id(config) in times or id(anchor) not in times:
            continue
        known, seconds = times[id(anchor)], median_seconds(config)
        if 0.0 < (measured := median_seconds(known.config)) <= seconds < inf:
            scale = known.seconds / measured
            time = _measure_time(config, scale * seconds)
            times[id(config)] = time._replace(is_scaled=scale != 1.0)
    return tuple(times.values())


def _add_remedy(result: Result, verdict: Verdict, *, can_confirm: bool) -> Result:
    """Return an open result with the cheapest step that could decide it, if any."""
    if verdict.interrupted:
        return replace(result, remedy=Remedy.CONFIRM)
    if getattr(verdict.estimate, "is_deferred", False):
        return replace(result, remedy=Remedy.ESTIMATE)
    pair = choose_pair(verdict.configs, verdict.confirmations) if can_confirm else None
    if pair and len(pair.leader.compared.runs) <= NEW_SEEDS:
        return replace(result, remedy=Remedy.CONFIRM)
    is_untried = verdict.needs_estimate and verdict.estimate is None
    if is_untried and list_candidates(verdict.configs):
        return replace(result, remedy=Remedy.ESTIMATE)

    runs = min(len(row.group.runs) for row in list_contenders(verdict.rows))
    if verdict.has_confirmation:  # too late for all pairs to agree
        runs = max(runs + NEW_SEEDS, min(LOOK_SHARES))
    looks = count_required_runs(verdict.configs), *LOOK_SHARES
    repeats = next((count for count in looks if count > runs), 0)
    if not repeats or all(lead.significant for lead in verdict.leads):
        return result
    return replace(result, remedy=Remedy.REPEATS, repeats=repeats)
