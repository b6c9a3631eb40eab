"""The choice of the evidence that gives a condition's result: seeds, or the runs."""

from collections.abc import Sequence
from dataclasses import replace
from math import inf

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.confirmation import NEW_SEEDS, has_untested_lead
from dsgd_bench.analysis.decision.estimate import (
    RowTime,
    SpeedupEstimate,
    WithheldEstimate,
    list_candidates,
)
from dsgd_bench.analysis.decision.result import Basis, Outcome, Remedy, Result
from dsgd_bench.analysis.decision.runners_up import (
    find_close_rivals,
    measure_untold_speedup,
)
from dsgd_bench.analysis.decision.verdict import Verdict
from dsgd_bench.analysis.leader import Lead, count_required_runs, split_speedup
from dsgd_bench.analysis.stats.alpha_spending import LOOK_SHARES
from dsgd_bench.analysis.winners import (
    list_contenders,
    median_epochs,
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
        result = Result(Outcome.UNOPPOSED, winner)
    result = replace(
        result,
        close_rivals=find_close_rivals(result, verdict.configs),
        untold_speedup=measure_untold_speedup(result, verdict.configs),
    )

    if result.basis is Basis.SIMULATED_SEEDS:
        return result
    result = replace(result, times=_list_measured_times(verdict))
    if lacks_baseline and not winner.trial.is_all_reduce:
        # The all-reduce without a time may be the best one.
        result = replace(result, speedup=None, interval=None, factors=None)
    if verdict.doubt_causes:
        return replace(result, outcome=Outcome.UNRELIABLE, leader=None)
    if result.outcome in (Outcome.AHEAD, Outcome.TOO_CLOSE):
        result = _add_remedy(result, verdict, can_confirm=can_confirm)
    return result


def _read_estimate(estimate: SpeedupEstimate) -> Result:
    if estimate.is_clear_loss:
        outcome, leader = Outcome.WIN, estimate.baseline
    elif estimate.is_clear:
        outcome, leader = Outcome.WIN, estimate.leader
    else:
        outcome, leader = Outcome.TOO_CLOSE, None
    return Result(
        outcome,
        leader,
        rival=estimate.leader,
        baseline=estimate.baseline,
        speedup=estimate.speedup,
        interval=estimate.interval,
        basis=Basis.SIMULATED_SEEDS,
        seeds=estimate.seeds,
        factors=(estimate.throughput_ratio, estimate.sample_ratio),
        times=estimate.times,
    )


def _read_runs(winner: ConfigSummary, verdict: Verdict) -> Result:
    """Compare the measured winner with the best row of the other side."""
    is_all_reduce = winner.trial.is_all_reduce
    opposed = [x for x in verdict.leads if x.over.trial.is_all_reduce != is_all_reduce]
    leads = opposed or list(verdict.leads)  # with one side only, all rows oppose it
    lead = leads[0]
    is_over_all_reduce = bool(opposed) and not is_all_reduce
    outcome = _judge_leads(verdict, leads, is_over_all_reduce=is_over_all_reduce)

    bound = None if lead.speedup else speedup_bound(winner, lead.over)
    result = Result(
        outcome,
        leader=winner if outcome in (Outcome.WIN, Outcome.AHEAD) else None,
        rival=winner,
        baseline=lead.over,
        speedup=lead.speedup or bound,
        interval=lead.interval,
        is_bound=bound is not None,
        basis=Basis.NEW_SEEDS if verdict.has_confirmation else Basis.RUNS,
        seeds=len(lead.speedups),
        factors=split_speedup(winner, lead),
    )
    if opposed and is_all_reduce:  # a speedup is always the rival's
        return result.swap_sides()
    return result


def _judge_leads(
    verdict: Verdict, leads: Sequence[Lead], *, is_over_all_reduce: bool
) -> Outcome:
    """Return the outcome of the winner's `leads` over its opponents, best first."""
    if any(row is leads[0].over for row in verdict.tied):
        return Outcome.TIE
    for lead in leads:
        if any(row is lead.over for row in verdict.leaders):
            return Outcome.TOO_CLOSE
    # A rival must beat the best all-reduce, and a confirmed winner its tested opponent.
    # Any other winner must beat all of its opponents.
    tested = leads[:1] if is_over_all_reduce or verdict.has_confirmation else leads
    if all(lead.significant for lead in tested):
        return Outcome.WIN
    return Outcome.AHEAD


def _list_measured_times(verdict: Verdict) -> tuple[RowTime, ...]:
    times = []
    for config in list_contenders(verdict.configs):
        if (seconds := median_seconds(config)) < inf:
            times.append(RowTime(config, seconds, median_epochs(config)))
    return tuple(times)


def _add_remedy(result: Result, verdict: Verdict, *, can_confirm: bool) -> Result:
    """Return an open result with the cheapest step that could decide it, if any."""
    if verdict.interrupted:
        return replace(result, remedy=Remedy.CONFIRM)
    if isinstance(verdict.estimate, WithheldEstimate) and verdict.estimate.is_deferred:
        return replace(result, remedy=Remedy.ESTIMATE)
    if can_confirm and has_untested_lead(verdict.configs, verdict.confirmations):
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
