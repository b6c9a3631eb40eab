"""Checks of the expected timing: the cost of stragglers, overlap and waiting time.

Notation: n workers, m of which are s times slower; t_c seconds per gradient and t_m
seconds per exchange.
"""

from collections.abc import Iterator, Sequence

from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.expectations.findings import (
    HOLDS,
    NOT_MEASURED,
    TOLERANCE,
    ExpectationFinding,
    check_range,
    config_label,
    describe_run_conditions,
    facts_of,
    mark_failed,
    mean,
    not_checked,
    split_by_straggler,
    step_time_range,
    straggler_configs,
)
from dsgd_bench.analysis.metrics import straggler
from dsgd_bench.analysis.metrics.run_record import TrialInfo

MAX_WAITING_FRACTION = 0.05
"""Largest fraction of time spent waiting that still counts as not waiting."""
OVERLAP_TOLERANCE = 0.1
"""Relative noise tolerance when overlapped and sequential exchanges are compared."""
MIN_DECISIVE_FACTOR = 4.0
"""Slowdown factor from which better convergence should not make up for waiting."""

LOCK_WAIT_REASON = (
    "without a helper thread, averaging waits for the locks on both replicas"
)
"""Explanation of waiting in asynchronous algorithms that have no helper thread."""

BUSY_PARTNER_REASON = "with large messages, an averaging waits for a partner's transfer"


def check_synchronous_slowdown(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Check that a straggler sets the pace of algorithms that keep workers in step."""
    for summary, baseline, factor in straggler_configs(summaries):
        if summary.group.first.trial.keeps_step and summary.relative_to_baseline:
            compute_fraction = baseline.shares.get("compute", 1.0)
            # t_m adds to s t_c or overlaps with it; the unit is t_c + t_m.
            low = factor * compute_fraction * (1 - TOLERANCE)
            slowed_fraction = compute_fraction + baseline.shares.get("loading", 0.0)
            high = (1 + (factor - 1) * slowed_fraction) * (1 + TOLERANCE)
            yield check_range(summary, summary.relative_to_baseline, low=low, high=high)


def check_asynchronous_slowdown(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Check that an asynchronous algorithm loses only the straggler's throughput."""
    for summary, baseline, factor in straggler_configs(summaries):
        row = summary.group.first
        if _runs_independently(summary) and summary.relative_to_baseline:
            low, high = (
                straggler.predicted_slowdown(
                    row.trial.workers, row.trial.slow_ranks, s, synchronous=False
                )
                for s in step_time_range(baseline, factor)
            )
            yield check_range(
                summary,
                summary.relative_to_baseline,
                low=low * (1 - TOLERANCE),
                high=high * (1 + TOLERANCE),
            )


def check_step_ratio(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Check the number of steps that the other workers take per straggler step."""
    for summary, baseline, factor in straggler_configs(summaries):
        if _runs_independently(summary):
            stragglers, others = split_by_straggler(
                summary, lambda row: row.times.steps_per_rank
            )
            low, high = step_time_range(baseline, factor)
            straggler_steps, other_steps = mean(stragglers), mean(others)
            ratio = (
                other_steps / straggler_steps
                if straggler_steps and other_steps
                else None
            )
            yield check_range(
                summary, ratio, low=low * (1 - TOLERANCE), high=high * (1 + TOLERANCE)
            )


def check_overlap(summaries: Sequence[ConfigSummary]) -> Iterator[ExpectationFinding]:
    """Compare the time per epoch of overlapped and non-overlapped variants."""
    for summary in summaries:
        algorithm, row = facts_of(summary), summary.group.first
        sequential_kind = algorithm.overlapped_form_of if algorithm else ""
        for other in summaries if row.trial.slow_factor == 1.0 else ():
            other_row = other.group.first
            same_condition = (summary.case, row.trial.slowdown) == (
                other.case,
                other_row.trial.slowdown,
            )
            if not same_condition or sequential_kind != other_row.trial.algorithm:
                continue
            if _differ_by_tuning(row.trial, other_row.trial):
                yield not_checked(summary, "tuning chose different settings")
            else:
                overlapped, sequential = (
                    summary.group.time_per_epoch,
                    other.group.time_per_epoch,
                )
                ratio = (
                    overlapped.value / sequential.value
                    if overlapped and sequential
                    else None
                )
                yield check_range(summary, ratio, high=1 + OVERLAP_TOLERANCE)


def check_faster_to_target(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Compare the time to the target with AllReduce-SGD's under a slowdown."""
    for summary, _, factor in straggler_configs(summaries):
        row = summary.group.first
        if (
            factor < MIN_DECISIVE_FACTOR
            or row.trial.keeps_step is not False
            or not row.trial.target
        ):
            continue
        if (algorithm := facts_of(summary)) and algorithm.control:
            continue
        ratio = summary.relative_to_reference
        if ratio:
            yield check_range(summary, ratio, high=1.0)
        elif summary.reference is None:
            yield not_checked(summary, "the study has no AllReduce-SGD to compare with")
        elif not summary.reference_missed_target and not summary.group.reached:
            finding = not_checked(summary, "")
            yield mark_failed(finding, "missed the target, which AllReduce-SGD reached")
        elif summary.group.reached and summary.reference_missed_target:
            yield ExpectationFinding(
                config_label(summary), None, None, 1.0, HOLDS, "AllReduce-SGD missed it"
            )
        else:
            yield not_checked(
                summary, "both algorithms missed the target: raise study.budget"
            )


def check_random_delays(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Compare the slowdown due to random delays with AllReduce-SGD's."""
    claiming = [
        summary for summary in summaries if _has_claim(summary, "absorbs-delays")
    ]
    randomly_delayed = [
        summary for summary in claiming if summary.group.first.trial.random_slowdown
    ]
    for summary in randomly_delayed:
        row = summary.group.first
        reference = next(
            (
                other.relative_to_baseline
                for other in summaries
                if other.is_reference
                and (other.case, other.group.first.trial.slowdown)
                == (summary.case, row.trial.slowdown)
            ),
            None,
        )
        if summary.relative_to_baseline is None or reference is None:
            yield not_checked(summary, "needs AllReduce-SGD and runs without slowdown")
            continue
        ratio = summary.relative_to_baseline.value / reference.value
        yield check_range(summary, ratio, high=1 + OVERLAP_TOLERANCE)
    if claiming and not randomly_delayed:
        yield not_checked(None, "the study has no random slowdown")


def check_slow_network(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Report that the papers' claims about slow networks are not checked."""
    if any(_has_claim(summary, "slow-network") for summary in summaries):
        has_slow_links = any(
            "links" in summary.group.first.trial.slowdown for summary in summaries
        )
        no_links_reason = "the study has no slow links"
        yield not_checked(
            None,
            "no paper covers these slow links" if has_slow_links else no_links_reason,
        )


def check_no_waiting(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Check the waiting time of algorithms in which no worker waits for another."""
    for summary in summaries:
        algorithm = facts_of(summary)
        accumulates = summary.group.first.trial.settings.get("accumulate", True)
        if not (algorithm and algorithm.waits_for == "none" and accumulates):
            continue
        has_large_messages = summary.trial.factors.get("compute.parameters")
        if algorithm.traffic == "pairs" and has_large_messages:
            yield not_checked(summary, BUSY_PARTNER_REASON)
        else:
            why = f"{LOCK_WAIT_REASON}; " if algorithm.in_turn else ""
            yield check_range(
                summary,
                _waiting_percent(summary.group),
                high=100 * MAX_WAITING_FRACTION,
                why=why + describe_run_conditions(summary),
            )


def check_server_waiting(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Check that the workers of an asynchronous server wait only for the server."""
    for summary, baseline, _ in straggler_configs(summaries):
        algorithm, row = facts_of(summary), summary.group.first
        if (
            algorithm
            and algorithm.waits_for == "servers"
            and not _restarts_gradients(summary)
        ):
            before = _waiting_percent(baseline) or 0.0
            finding = check_range(
                summary,
                _waiting_percent(summary.group),
                high=before + 100 * MAX_WAITING_FRACTION,
            )
            rank = summary.group.median(lambda row: row.times.waited_for)
            if rank is not None and rank < row.trial.workers:
                finding = mark_failed(
                    finding, f"rank {rank:.0f}, a worker, caused the most waits"
                )
            yield finding


def check_straggler_waiting(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Check that workers that keep in step wait for the straggler."""
    for summary, _, _ in straggler_configs(summaries):
        algorithm, row = facts_of(summary), summary.group.first
        if not algorithm or not algorithm.keeps_step:
            continue
        stragglers, others = split_by_straggler(
            summary, lambda row: row.times.waiting_per_rank
        )
        if not stragglers:
            yield not_checked(summary, NOT_MEASURED)
            continue
        finding = check_range(summary, 100 * max(stragglers), high=100 * min(others))
        rank = summary.group.median(lambda row: row.times.waited_for)
        waits_for_all = algorithm.waits_for == "all"
        if waits_for_all and rank is not None and rank not in row.trial.slow:
            finding = mark_failed(finding, f"rank {rank:.0f} caused the most waits")
        yield finding


def _differ_by_tuning(first: TrialInfo, second: TrialInfo) -> bool:
    """Return whether a search chose different values of a common algorithm setting."""
    searched = {*first.searched_keys, *second.searched_keys}
    return any(
        second.settings.get(name, value) != value
        for name, value in first.settings.items()
        if f"algorithm.{name}" in searched
    )


def _restarts_gradients(summary: ConfigSummary) -> bool:
    """Return whether other workers' progress can make a worker abandon a gradient."""
    algorithm = facts_of(summary)
    return algorithm is not None and "restarts" in algorithm.traits


def _runs_independently(summary: ConfigSummary) -> bool:
    """Return whether each worker computes gradients independently of the others."""
    return summary.group.first.trial.keeps_step is False and not _restarts_gradients(
        summary
    )


def _has_claim(summary: ConfigSummary, claim: str) -> bool:
    """Return whether a paper makes this claim about a configuration's algorithm."""
    algorithm = facts_of(summary)
    return algorithm is not None and claim in algorithm.claims


def _waiting_percent(group: RunGroup) -> float | None:
    """Return the percentage of time that the workers spent waiting."""
    share = group.shares.get("waiting")
    return None if share is None else 100 * share
