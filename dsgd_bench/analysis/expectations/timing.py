"""Checks of the expected timing: the cost of stragglers, overlap and waiting time.

Notation: n workers, m of which are s times slower; t_c seconds per gradient and t_m
seconds per exchange.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.aggregation import (
    RunGroup,
    censored_time_to_target,
    pair_by_repeat,
)
from dsgd_bench.analysis.comparison import ConfigSummary, is_reference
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
from dsgd_bench.analysis.metrics.run_record import RunMetrics, TrialInfo
from dsgd_bench.analysis.stats.paired import compare_pairs
from dsgd_bench.analysis.winners import median_seconds

MAX_WAITING_FRACTION = 0.05
"""Largest fraction of time spent waiting that still counts as not waiting."""
SLOW_LINK_RATIO = 0.1
"""Ratio of transfer to gradient time above which links count as slow."""
OVERLAP_TOLERANCE = 0.1
"""Relative noise tolerance when overlapped and sequential exchanges are compared."""
MIN_COMPUTE_FRACTION = 0.5
"""Share of its undisturbed time below which all-reduce is bound by the network."""
MIN_DECISIVE_FACTOR = 4.0
"""Slowdown factor from which better convergence should not make up for waiting."""

LOCK_WAIT_REASON = (
    "without a helper thread, averaging waits for the locks on both replicas"
)
"""Explanation of waiting in asynchronous algorithms that have no helper thread."""

BUSY_PARTNER_REASON = "on slow links, an averaging waits for a partner's transfer"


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
        run = summary.group.first
        if _runs_independently(summary) and summary.relative_to_baseline:
            low, high = (
                straggler.predicted_slowdown(
                    run.trial.workers, run.trial.slow_ranks, s, synchronous=False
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
                summary, lambda run: run.times.steps_per_rank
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
        algorithm, run = facts_of(summary), summary.group.first
        sequential_kind = algorithm.overlapped_form_of if algorithm else ""
        for other in summaries if run.trial.slow_factor == 1.0 else ():
            other_run = other.group.first
            same_condition = (summary.case, run.trial.slowdown) == (
                other.case,
                other_run.trial.slowdown,
            )
            if not same_condition or sequential_kind != other_run.trial.algorithm:
                continue
            if _differ_by_tuning(run.trial, other_run.trial):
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
    for config, _, factor in straggler_configs(summaries):
        summary = _with_reference(config, summaries)
        run = summary.group.first
        if (
            factor < MIN_DECISIVE_FACTOR
            or run.trial.keeps_step is not False
            or not run.trial.target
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


def _list_references(
    summary: ConfigSummary, summaries: Sequence[ConfigSummary]
) -> list[ConfigSummary]:
    """Return the forms of AllReduce-SGD in the same condition, the plain one first."""
    forms = []
    for other in summaries:
        facts = facts_of(other)
        is_form = other.is_reference or (facts and is_reference(facts.form_of))
        condition = other.case, other.trial.slowdown
        if is_form and condition == (summary.case, summary.trial.slowdown):
            forms.append(other)
    return sorted(forms, key=lambda x: (not x.is_reference, x.trial.accumulation))


def _with_reference(
    summary: ConfigSummary, summaries: Sequence[ConfigSummary]
) -> ConfigSummary:
    """Compare with AllReduce-SGD's fastest form if the plain one did not run."""
    if summary.reference or not (forms := _list_references(summary, summaries)):
        return summary
    reference = min(forms, key=median_seconds).group
    pairs = pair_by_repeat(summary.group.runs, reference.runs, censored_time_to_target)
    comparison = compare_pairs(pairs)
    ratio = comparison.ratio if comparison else None
    return replace(summary, reference=reference, relative_to_reference=ratio)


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
        forms = _list_references(summary, summaries)
        form = next((x for x in forms if x.relative_to_baseline), None)
        own, reference = (
            summary.relative_to_baseline,
            form and form.relative_to_baseline,
        )
        if not (own and reference and form and form.baseline):
            yield not_checked(summary, "needs AllReduce-SGD and runs without slowdown")
            continue
        finding = check_range(
            summary, own.value / reference.value, high=1 + OVERLAP_TOLERANCE
        )
        # Delays lengthen only the gradients, so a slow network hides them.
        is_hidden = form.baseline.shares.get("compute", 1.0) < MIN_COMPUTE_FRACTION
        if is_hidden and finding.verdict != HOLDS:
            finding = not_checked(summary, "AllReduce-SGD mostly waits for the network")
        yield finding
    if claiming and not randomly_delayed:
        yield not_checked(None, "none of these algorithms ran with a random slowdown")


def check_slow_network(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Report that the papers' claims about slow networks are not checked."""
    if any(_has_claim(summary, "slow-network") for summary in summaries):
        keys = "slowdown.links.bandwidth", "slowdown.links.seconds"
        has_slow_links = any(
            any(map(summary.trial.factors.get, keys)) or _has_slow_links(summary)
            for summary in summaries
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
        why = f"{LOCK_WAIT_REASON}; " if algorithm.in_turn else ""
        finding = check_range(
            summary,
            _waiting_percent(summary.group),
            high=100 * MAX_WAITING_FRACTION,
            why=why + describe_run_conditions(summary),
        )
        has_busy_partners = algorithm.traffic == "pairs" and _has_slow_links(summary)
        if has_busy_partners and finding.verdict != HOLDS:
            finding = not_checked(summary, BUSY_PARTNER_REASON)
        yield finding


def _has_slow_links(summary: ConfigSummary) -> bool:
    """Return whether the measured transfers were long in relation to the gradients."""

    def transfer_ratio(run: RunMetrics) -> float | None:
        seconds = run.times.seconds
        overlapped = (run.times.overlapped or 0.0) * run.trial.workers
        compute = seconds.get("compute")
        return (
            (seconds.get("transfer", 0.0) + overlapped) / compute if compute else None
        )

    return (summary.group.median(transfer_ratio) or 0.0) > SLOW_LINK_RATIO


def check_server_waiting(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Check that the workers of an asynchronous server wait only for the server."""
    for summary, baseline, _ in straggler_configs(summaries):
        algorithm, run = facts_of(summary), summary.group.first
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
            rank = summary.group.median(lambda run: run.times.waited_for)
            if rank is not None and rank < run.trial.workers:
                finding = mark_failed(
                    finding, f"rank {rank:.0f}, a worker, caused the most waits"
                )
            yield finding


def check_straggler_waiting(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Check that workers that keep in step wait for the straggler."""
    for summary, _, _ in straggler_configs(summaries):
        algorithm, run = facts_of(summary), summary.group.first
        if not algorithm or not algorithm.keeps_step:
            continue
        stragglers, others = split_by_straggler(
            summary, lambda run: run.times.waiting_per_rank
        )
        if not stragglers:
            yield not_checked(summary, NOT_MEASURED)
            continue
        finding = check_range(summary, 100 * max(stragglers), high=100 * min(others))
        rank = summary.group.median(lambda run: run.times.waited_for)
        waits_for_all = algorithm.waits_for == "all"
        if waits_for_all and rank is not None and rank not in run.trial.slow:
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
    """Return whether a paper makes this claim about any form of an algorithm."""
    algorithm = facts_of(summary)
    if algorithm is None:
        return False
    row = algorithm.form_of or summary.trial.algorithm
    declared = {form.kind for form in algorithm.forms}  # a renamed copy keeps these
    forms = [
        facts
        for kind, facts in ALGORITHMS.items()
        if (facts.form_of or kind) == row or kind in declared
    ]
    return any(claim in form.claims for form in (algorithm, *forms))


def _waiting_percent(group: RunGroup) -> float | None:
    """Return the percentage of time that the workers spent waiting."""
    share = group.shares.get("waiting")
    return None if share is None else 100 * share
