"""Checks of the expected staleness, consensus distance and push-sum weights.

Notation: n workers, m of which are s times slower.
"""

from collections.abc import Iterator, Sequence
from math import ceil, inf, sqrt

import numpy as np

from dsgd_bench.algorithms.facts import evaluate_amount
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.expectations.findings import (
    TOLERANCE,
    ExpectationFinding,
    check_range,
    facts_of,
    mark_failed,
    mean,
    not_checked,
    split_by_straggler,
    step_time_range,
    straggler_configs,
)
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.spec import communication

DISTANCE_TOLERANCE = 1e-4
"""Consensus distance that counts as zero. For replicas that are only eventually
identical, it is relative to the largest distance during the run."""
LOCKSTEP_REASON = (
    "equally fast simulated workers stay in lockstep: set compute.variation"
)
WEIGHT_SUM_TOLERANCE = 1e-5
"""Tolerated deviation of the sum of 32-bit push-sum weights from n, relative to n."""


def check_staleness_bound(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Compare the maximum staleness with the bound that the algorithm enforces."""
    for summary in summaries:
        algorithm, run = facts_of(summary), summary.group.first
        if algorithm is None or (
            algorithm.staleness == "steps" and run.trial.workers < 2
        ):
            continue  # a single worker receives no messages, so none is stale
        setup = algorithm.setup(run.trial.settings, run.trial.participants)
        minimum, maximum = algorithm.stale(setup)
        measured = summary.group.maximum(lambda run: run.staleness.maximum)
        if maximum == inf or (maximum == 0 and measured is None):
            continue  # an algorithm that is never stale records no staleness
        # The lower bound applies only after the warm-up and one step with no message.
        warm_up = evaluate_amount(algorithm.warm_up, setup)
        past_warm_up = warm_up + 1 < min(run.times.steps_per_rank, default=0)
        if warm_up and not past_warm_up:
            yield not_checked(summary, "the run ended within the warm-up")
            continue
        low = minimum if minimum and past_warm_up and run.trial.workers > 1 else None
        yield check_range(summary, measured, low=low, high=maximum)


def check_mean_staleness(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Compare the mean staleness with its value at equal worker speeds."""
    for summary in summaries:
        if _has_global_staleness(summary):
            run = summary.group.first
            low, high = _mean_staleness_range(summary)
            # Short runs fall below it: their first gradients are hardly delayed.
            low = low * (1 - TOLERANCE) if run.trial.workers > 1 else 0.0
            average = summary.group.median(lambda run: run.staleness.mean)
            finding = check_range(
                summary, average, low=low, high=high * (1 + TOLERANCE)
            )
            too_fresh = average is not None and average < low
            # Simulated workers without compute-time variation run in lockstep.
            variation = run.trial.factors.get("compute.variation", 0.0)
            in_lockstep = run.fabric == "virtual" and variation == 0.0
            yield (
                not_checked(summary, LOCKSTEP_REASON)
                if too_fresh and in_lockstep
                else finding
            )


def check_straggler_staleness(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Compare a straggler's staleness with the others' gradients during its step."""
    for summary, baseline, factor in straggler_configs(summaries):
        if _has_global_staleness(summary):
            run = summary.group.first
            stragglers, _ = split_by_straggler(
                summary, lambda run: run.staleness.per_rank
            )
            fast_workers = run.trial.workers - run.trial.slow_ranks
            low, high = (
                s * fast_workers + run.trial.slow_ranks - 1
                for s in step_time_range(baseline, factor)
            )
            unsent = (
                _mean_staleness_range(summary)[1] - _mean_staleness_range(summary)[0]
            )
            yield check_range(
                summary,
                mean(stragglers),
                low=low * (1 - TOLERANCE),
                high=(high + unsent) * (1 + TOLERANCE),
            )


def check_other_workers_staleness(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Check that a straggler does not increase the staleness of the other workers."""
    for summary, _, _ in straggler_configs(summaries):
        if _has_global_staleness(summary):
            _, others = split_by_straggler(summary, lambda run: run.staleness.per_rank)
            high = _mean_staleness_range(summary)[1] * (1 + TOLERANCE)
            yield check_range(summary, mean(others), high=high)


def check_mixed_model_staleness(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Check that mixed models are at least as stale as they are without slowdown."""
    for summary, baseline, _ in straggler_configs(summaries):
        algorithm = facts_of(summary)
        if (
            algorithm
            and algorithm.staleness == "steps"
            and algorithm.keeps_step is False
        ):
            before = baseline.median(lambda run: run.staleness.mean)
            yield check_range(
                summary,
                summary.group.median(lambda run: run.staleness.mean),
                low=before,
            )


def check_equal_replicas(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Check the consensus distance of algorithms whose replicas should be equal."""
    for summary in summaries:
        algorithm, group = facts_of(summary), summary.group
        trial, traits = group.first.trial, algorithm.traits if algorithm else ()
        if {"identical", "eventually-identical"}.isdisjoint(traits):
            continue
        if trial.servers and communication.sixteen_bit_dtype(trial.settings):
            continue  # the workers hold a rounded copy of the servers' model
        rounding = group.maximum(_rounding_distance) or 0.0
        if any(run.status == "diverged" for run in group.runs):
            yield not_checked(summary, "the training diverged")
        elif trial.factors.get("problem.kind") == "message":
            yield not_checked(summary, "the gradients of this problem are zero")
        elif "identical" in traits:
            distance = group.maximum(_distance_after_steps)
            yield check_range(summary, distance, high=max(DISTANCE_TOLERANCE, rounding))
        else:
            max_distance = group.maximum(lambda run: run.quality.max_distance) or 0.0
            final_distance = group.maximum(lambda run: run.quality.distance)
            tolerance = DISTANCE_TOLERANCE * max(max_distance, DISTANCE_TOLERANCE)
            yield check_range(summary, final_distance, high=max(tolerance, rounding))


def check_push_sum_weights(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Check that push-sum weights are positive and sum to n."""
    for summary in summaries:
        algorithm, run = facts_of(summary), summary.group.first
        if not algorithm or "push-sum" not in algorithm.traits:
            continue
        if not evaluate_amount(
            algorithm.weighted,
            algorithm.setup(run.trial.settings, run.trial.participants),
        ):
            continue
        min_weight = min(
            summary.group.values(lambda run: run.weights.minimum), default=None
        )
        finding = check_range(
            summary, min_weight, low=1e-12, why="a weight is not positive"
        )
        sum_error = summary.group.maximum(lambda run: run.weights.sum_error) or 0.0
        if sum_error > WEIGHT_SUM_TOLERANCE:
            finding = mark_failed(
                finding, f"the sum of the weights is off by {sum_error:.2g} n"
            )
        yield finding


def _rounding_distance(run: RunMetrics) -> float:
    """Return the consensus distance that rounding the parameters can explain.

    Each update and each term of the average adds an error in proportion to the model,
    however short the step is. These errors add up like a random walk.
    """
    epsilon = float(np.finfo(run.trial.factors.get("problem.dtype", "float32")).eps)
    roundings = sqrt(run.times.gradients) + run.trial.ranks
    return epsilon * roundings * (run.quality.max_norm or 0.0)


def _distance_after_steps(run: RunMetrics) -> float | None:
    """Return the largest consensus distance at which all replicas had the same step.

    With servers, an evaluation point can fall between the workers' receipts of a model,
    so only the final distance counts.
    """
    return run.quality.distance if run.trial.servers else run.quality.max_distance


def _has_global_staleness(summary: ConfigSummary) -> bool:
    """Return whether staleness is unbounded and counts the updates of all workers."""
    algorithm, trial = facts_of(summary), summary.group.first.trial
    families = ("gradients", "versions", "sets")
    return (
        algorithm is not None
        and algorithm.staleness in families
        and algorithm.keeps_step is False
        and algorithm.stale(algorithm.setup(trial.settings, trial.participants))[1]
        == inf
    )


def _mean_staleness_range(summary: ConfigSummary) -> tuple[float, float]:
    """Return the range of mean staleness, n - 1 to (n - 1)((K + 1)/2 + F).

    K is the number of gradients that are summed into one message, and F the
    number of steps for which a message is in flight.
    """
    algorithm, run = facts_of(summary), summary.group.first
    others = run.trial.workers - 1.0
    if algorithm is None:
        return others, others
    gradients_per_message = evaluate_amount(
        algorithm.summed, algorithm.setup(run.trial.settings, run.trial.participants)
    )
    steps_in_flight = 0.0
    sent = summary.group.median(lambda run: run.traffic.messages)
    if algorithm.staleness == "sets" and sent:
        sending = summary.group.median(_sending_fraction) or 0.0
        steps_in_flight = sending * others / sent
        # A sum keeps growing while the previous one is in flight.
        gradients_per_message = max(gradients_per_message, ceil(steps_in_flight))
        # Workers in lockstep all just miss each other's sums, which adds half a step.
        steps_in_flight = max(steps_in_flight, ceil(steps_in_flight) - 0.5)
    return others, others * ((gradients_per_message + 1) / 2 + steps_in_flight)


def _sending_fraction(run: RunMetrics) -> float | None:
    """Return the fraction of a worker's time in which it sends in the background."""
    total = sum(run.times.seconds.values())
    return (run.times.overlapped or 0.0) * run.trial.workers / total if total else None
