"""Verification of a finished trial against invariants that its trace must satisfy.

The checks use only the trace and cannot fail because of randomness or machine load. A
failure therefore indicates a bug in this program or the MPI library, or a damaged file.
Tolerances cover only rounding and clock error. For the results that papers *predict*,
see `analysis.expectations.checks`.
"""

from collections.abc import Callable, Iterator
from functools import cached_property
from math import ceil, inf, sqrt
from typing import TYPE_CHECKING

import numpy as np
from msgspec import structs

from dsgd_bench.algorithms.base import Algorithm, placeholder_algorithm
from dsgd_bench.algorithms.facts import Floats
from dsgd_bench.analysis import labels
from dsgd_bench.analysis.algorithm_facts import algorithm_facts
from dsgd_bench.analysis.metrics import trace_metrics
from dsgd_bench.analysis.metrics.run_record import SPANS
from dsgd_bench.analysis.metrics.trace_metrics import may_have_paused
from dsgd_bench.analysis.standard.marker_damage import describe_damage
from dsgd_bench.analysis.verification import value_ranges
from dsgd_bench.analysis.verification.results import (
    SUM_TOLERANCE,
    CheckResult,
    TrialVerification,
    check_at_least,
    check_at_most,
    check_equal,
)
from dsgd_bench.analysis.verification.value_ranges import CLOCK_TOLERANCE
from dsgd_bench.config import naming
from dsgd_bench.config.identity import trial_id
from dsgd_bench.exchanges.termination import REPORT_FRACTION
from dsgd_bench.host.provenance_lookup import find_value
from dsgd_bench.plugins import loader
from dsgd_bench.spec import communication
from dsgd_bench.trace import grid, time_to_target
from dsgd_bench.trace.segments import Segments
from dsgd_bench.trace.variables import VARIABLES

if TYPE_CHECKING:
    from dsgd_bench.trace.reader import Trace

ROUNDING_LAMBDA = 8.0
"""lambda of N. J. Higham and T. Mary (SIAM J. Sci. Comput. 41, 2019): k rounding errors
sum to at most lambda sqrt(k) unit roundoffs with probability 1 - 2 exp(-lambda^2/2)."""


def verify_trace(trace: "Trace") -> TrialVerification:
    """Verify the merged trace of a finished trial.

    Checks that compare models are skipped if the trial diverged.
    """
    trial = trace.trial
    parts = [
        f"{naming.algorithm_label(trial)} on {naming.ranks_label(trial)}",
        labels.slowdown_label(trial),
    ]
    label = f"{', '.join(parts)}, seed {trial.seed}"
    context = _CheckContext(trace, algorithm_facts(trial))
    checks: list[CheckResult] = []
    with np.errstate(all="ignore"):  # invalid values are reported by `_check_variables`
        for run_check in CHECKS:
            try:
                checks += run_check(context)
            except Exception:
                # Invalid data that an earlier check reported explains the exception.
                if all(check.passed for check in checks):
                    raise
    return TrialVerification(trial_id(trial), label, tuple(checks))


class _CheckContext:
    """A trace, with derived values that several checks share."""

    def __init__(self, trace: "Trace", algorithm: Algorithm | None) -> None:
        self.trace, self.trial = trace, trace.trial
        self.has_facts = algorithm is not None
        self.algorithm = algorithm or placeholder_algorithm(trace.trial.algorithm.kind)
        self.is_worker = np.asarray(trace["serves"] == 0.0)
        self.workers = int(self.is_worker.sum())
        self.steps = trace["steps_done"][self.is_worker]
        self.roundoff = float(np.finfo(trace.trial.problem.dtype).eps) / 2

    @cached_property
    def segments(self) -> Segments:
        """The segments; empty unless the workers re-formed."""
        return Segments.of(self.trace)

    def by_segment(self, name: str) -> Iterator[Floats]:
        """Yield a per-step variable of each segment's workers, with aligned steps."""
        if not self.segments:
            yield self.trace[name][self.is_worker]
        for segment in range(len(self.segments)):
            ranks, steps = self.segments.common_rows(segment)
            yield self.trace[name][ranks, steps][self.is_worker[ranks.ravel()]]

    @property
    def is_finite(self) -> bool:
        """Whether the models were finite throughout."""
        losses = self.trace["loss_of_mean"]
        return self.trace.status != "diverged" and bool(np.isfinite(losses).all())

    def total_bytes(self, direction: str, *, workers: bool | None = None) -> float:
        """Return the bytes of all ranks, workers or servers, including the drain."""
        all_ranks = np.ones_like(self.is_worker)
        ranks = all_ranks if workers is None else self.is_worker == workers
        names = (f"bytes_{direction}", f"drain_bytes_{direction}")
        return sum(float(np.nansum(self.trace[name][ranks])) for name in names)


def _check_variables(context: _CheckContext) -> Iterator[CheckResult]:
    reason = "no run can record such a value: the file is damaged"
    invalid = tuple(value_ranges.find_invalid_values(context.trace))
    for name, actual, expected in {item[0]: item for item in invalid}.values():
        yield CheckResult(f"variable {name}", False, actual, expected, reason)
    if not invalid:
        description = "all values valid"
        yield CheckResult(
            "variables",
            True,
            description,
            description,
            "a run records only valid values",
        )


def _check_spans(context: _CheckContext) -> Iterator[CheckResult]:
    trace = context.trace
    durations, other = trace["duration"], trace["other"]
    recorded = np.isfinite(durations)
    error = np.abs(sum(trace[span] for span in SPANS) - durations)[recorded]
    yield check_at_most(
        "time categories add up",
        error.max(initial=0.0),
        CLOCK_TOLERANCE,
        "s",
        "each second of a step belongs to exactly one time category",
    )
    yield check_at_least(
        "no time counted twice",
        other[recorded].min(initial=0.0),
        -CLOCK_TOLERANCE,
        "s of 'other'",
        "time that is counted in two categories makes 'other' negative",
    )
    ends = (trace["start"] + durations)[:, :-1]
    gaps = (trace["start"][:, 1:] - ends)[np.isfinite(trace["start"][:, 1:])]
    yield check_at_least(
        "steps do not overlap",
        gaps.min(initial=0.0),
        -CLOCK_TOLERANCE,
        "s between steps",
        "a single thread runs all steps of a rank",
    )


def _check_gradient_counts(context: _CheckContext) -> Iterator[CheckResult]:
    samples, batch = context.trace["samples_done"], context.trial.mean_step_batch
    rows = np.isfinite(context.trace["duration"]).sum(axis=1)
    missing = np.abs(rows - context.trace["steps_done"]).max()
    yield check_at_most(
        "every step recorded", missing, 0.0, "steps", "each step writes one row"
    )
    if context.trial.is_user_loop:  # a step may be completed without a gradient
        return
    expected = np.where(context.is_worker, context.trace["steps_done"] * batch, 0.0)
    rounding = 0.0
    if context.trial.algorithm.settings.get("drop_stragglers"):  # whole, equal shares
        rounding = (len(samples) - 1) * context.trial.compute.accumulation
    errors = samples - expected
    errors = np.abs(errors.sum() if context.algorithm.balances else errors)
    yield check_at_most(
        "every gradient counted",
        errors.max(),
        rounding,
        "samples",
        f"a worker processes {batch} samples per step, and a server processes none",
    )


def _check_equal_steps(context: _CheckContext) -> Iterator[CheckResult]:
    if context.algorithm.synchronous:
        spread, segments = np.ptp(context.steps), context.segments
        if segments:
            working = segments.member & context.is_worker[:, None]
            pairs = zip(segments.steps.T, working.T, strict=True)
            spread = max(np.ptp(steps[members]) for steps, members in pairs)
        yield check_at_most(
            "equal steps",
            spread,
            0.0,
            "steps apart",
            "in a synchronous algorithm, all workers end after the same step",
        )


def _check_segments(context: _CheckContext) -> Iterator[CheckResult]:
    trace, segments = context.trace, context.segments
    if not segments:
        return
    counted = (segments.steps * segments.member).sum(axis=1)
    yield check_at_most(
        "steps within segments",
        np.abs(counted - trace["steps_done"]).max(),
        0.0,
        "steps",
        "a rank takes steps only while it is a member",
    )
    busy = np.nansum(trace["duration"], axis=1) + segments.stalled() + segments.absent()
    yield check_at_most(
        "steps, stalls and absence add up",
        (busy - segments.end[-1]).max(),
        CLOCK_TOLERANCE * (1 + counted.max()),
        "s beyond the run",
        "a rank is in a step, stalled, absent, or waiting for the others to drain",
    )


def _check_budget(context: _CheckContext) -> Iterator[CheckResult]:
    """Check the run against those limits of `budget.Budget` that are exact."""
    problem = context.trial.problem
    budget = context.trial.budget.in_samples(problem, context.trial.mpi_ranks)
    gradients, n = float(context.steps.sum()), context.workers
    batch = context.trial.mean_step_batch
    limits = [budget.steps * n] if budget.steps else []
    limits += [ceil(budget.samples / batch)] if budget.samples else []
    if budget.epochs:
        limits.append(ceil(budget.epochs * context.trace.epoch_samples / batch))
    if limits:
        limit = min(limits)
        overshoot = n - 1
        if not (context.has_facts and context.algorithm.end_together):
            # A worker sees the global gradient count only when it next reports.
            overshoot = 2 * n * ceil(max(1.0, REPORT_FRACTION * limit / n))
        yield check_at_most(
            "within the budget",
            gradients,
            limit + overshoot,
            "gradients",
            f"the budget is {limit} gradients, plus those in progress when it ran out",
        )
    ends_early = context.trial.measure.stop_at_target
    if limits and not budget.seconds and not ends_early:
        reason = "only the budget ends a run"
        yield check_at_least(
            "budget used up", gradients, min(limits), "gradients", reason
        )
    if budget.seconds and not context.trial.is_lengthened:
        ends_run = not limits and not ends_early
        yield from _check_time_limit(context, budget.seconds, ends_run=ends_run)


def _check_time_limit(
    context: _CheckContext, seconds: float, *, ends_run: bool
) -> Iterator[CheckResult]:
    """Check the budget's time limit; `ends_run` if nothing else can end the run."""
    last_start, elapsed = _clock_readings(context)
    if ends_run:
        deciding = elapsed[:1] if context.algorithm.end_together else elapsed
        reason = "only the budget ends a run"
        min_seconds = seconds - CLOCK_TOLERANCE
        yield check_at_least("budget used up", deciding.min(), min_seconds, "s", reason)
    if not context.algorithm.end_together:
        yield check_at_most(
            "no step after the time limit",
            last_start.max(),
            seconds + CLOCK_TOLERANCE,
            "s at the start of the last step",
            "a worker checks its clock before it starts a step",
        )


def _clock_readings(context: _CheckContext) -> tuple[Floats, Floats]:
    """Return each worker's own clock at the start of its last step, and at its end.

    After a stop, every clock resumes from the time at which the last rank stopped. The
    sum of a worker's step durations excludes the time spent waiting for that rank, and
    in stalls.
    """
    starts, durations = (
        context.trace["start"][context.is_worker],
        context.trace["duration"][context.is_worker],
    )
    if may_have_paused(context.trace):  # every pause moves the clock
        steps = context.steps.astype(np.intp)[:, None]
        last = np.take_along_axis(np.pad(durations, ((0, 0), (1, 0))), steps, axis=1)
        ends = np.nan_to_num(context.trace["elapsed"][context.is_worker])
        return ends - last[:, 0], context.trace["copy_time"][context.is_worker, -1]
    resumed = [float(stop.get("seconds", 0.0)) for stop in context.trace.interruptions]
    resumed += (context.segments.start + context.segments.stall).tolist()
    origins = np.array([0.0, *sorted(resumed)])
    last_start, ended = np.zeros(context.workers), np.full(context.workers, origins[-1])
    for worker, (start, duration) in enumerate(zip(starts, durations, strict=True)):
        recorded = np.isfinite(duration)
        if not recorded.any():
            continue
        middles = start[recorded] + duration[recorded] / 2
        segments = np.searchsorted(origins[1:], middles)
        in_last_segment = duration[recorded][segments == segments[-1]]
        last_start[worker] = origins[segments[-1]] + in_last_segment[:-1].sum()
        ended[worker] = max(ended[worker], last_start[worker] + in_last_segment[-1])
    if context.segments:
        ended[:] = context.segments.end[-1]
    return last_start, ended


def _check_replicas(context: _CheckContext) -> Iterator[CheckResult]:
    """Check the consensus distance of replicas that should be identical.

    The mean of n equal numbers incurs n rounding errors. If replicas add the same
    gradients in different orders, each gradient adds one rounding error per replica.
    """
    distance, norm = context.trace["consensus_distance"], context.trace["norm_of_mean"]
    if (
        not context.is_finite or np.isnan(norm).all()
    ):  # trace formats 1 and 2 have no norms
        return
    is_rounded = communication.sixteen_bit_dtype(context.trial.algorithm.settings)
    if is_rounded and not context.is_worker.all():
        return  # the workers hold a rounded copy of the servers' model
    if "identical" in context.algorithm.traits:
        # The limit exceeds n roundoffs because the squared differences are rounded too.
        relative = distance / np.maximum(norm, np.finfo(float).tiny)
        if context.trace.time_to_target is not None and not context.is_worker.all():
            relative = relative[
                -1:
            ]  # during the run the servers' model is ahead of the workers'
        yield check_at_most(
            "identical replicas",
            relative.max(),
            2.0 * (context.trial.ranks + 1) * context.roundoff,
            "consensus distance / model norm",
            "all workers apply the same gradients; averaging adds n rounding errors",
        )
    if "eventually-identical" in context.algorithm.traits:
        roundings = float(context.steps.sum()) + context.trial.ranks
        largest = float((norm + distance).max()) or 1.0
        yield check_at_most(
            "equal final replicas",
            float(distance[-1]) / largest,
            2.0 * ROUNDING_LAMBDA * sqrt(roundings) * context.roundoff,
            "consensus distance / model norm",
            "all workers eventually apply the same gradients, in different orders",
        )


def _check_weights(context: _CheckContext) -> Iterator[CheckResult]:
    weights = context.trace["weight"][context.is_worker]
    if "push-sum" not in context.algorithm.traits or not np.isfinite(weights).any():
        return
    yield CheckResult(
        "positive weights",
        passed=bool(np.nanmin(weights) > 0.0),
        found=f"{np.nanmin(weights):.4g}",
        expected="above 0",
        why="a rank keeps part of its weight in every step, and receiving only adds",
    )
    if context.algorithm.synchronous:
        means = np.concatenate([w.mean(axis=0) for w in context.by_segment("weight")])
        steps = np.flatnonzero(np.isfinite(means))
        errors = np.abs(means[steps] - 1.0)
        # Each step splits a weight into at most n parts and sums at most n parts.
        allowed = 2.0 * (context.workers + 1) * context.roundoff * (steps + 1.0)
        worst = int((errors / allowed).argmax())
        yield check_at_most(
            "weights add up to n",
            errors[worst],
            allowed[worst],
            f"of n in step {steps[worst]}",
            "exchanges conserve the total weight; each step rounds each part once",
        )


def _check_bytes(context: _CheckContext) -> Iterator[CheckResult]:
    """Compare bytes sent with bytes received, including those in flight at the end.

    A plug-in may drop messages or transfer one-sidedly without declaring it, so only
    invariants that follow from its declared facts are checked.
    """
    bytes_out, bytes_in = context.total_bytes("out"), context.total_bytes("in")
    builtin = not loader.is_pinned(context.trial.algorithm.kind)
    if context.trial.ranks > context.workers and (
        builtin or "center" in context.algorithm.traits
    ):
        for direction, sent, received in (
            (
                "to servers",
                context.total_bytes("out", workers=True),
                context.total_bytes("in", workers=False),
            ),
            (
                "from servers",
                context.total_bytes("out", workers=False),
                context.total_bytes("in", workers=True),
            ),
        ):
            reason = "both sides count every byte that they send and receive"
            yield check_equal(
                f"bytes {direction}", received, sent, "bytes received", reason
            )
    elif context.algorithm.loses_messages:
        reason = "a message is counted when it is read, and some are never read"
        limit = bytes_out * (1 + SUM_TOLERANCE)
        yield check_at_most(
            "received at most sent", bytes_in, limit, "bytes received", reason
        )
    elif builtin:
        reason = "both ends count every transfer, even if it completes after the run"
        yield check_equal(
            "bytes in and out", bytes_in, bytes_out, "bytes received", reason
        )


def _check_transfers(context: _CheckContext) -> Iterator[CheckResult]:
    """Report the checks of `exchanges.integrity`, which also hold after divergence."""
    if context.trace.counts.get("transfer_checks"):
        is_intact = not context.trace.counts.get("transfer_failures")
        yield CheckResult(
            "transferred data",
            is_intact,
            "intact" if is_intact else "stale or lost values",
            "intact",
            "ranks receive what others send, unless MPI or the network corrupts it; "
            "'dsgd-bench doctor' tests both",
        )


def _check_group_bytes(context: _CheckContext) -> Iterator[CheckResult]:
    members = context.trial.ranks_per_worker - 1
    if members and not context.trial.is_user_loop:
        expected = 2 * members * context.trace.model_bytes * float(context.steps.sum())
        yield check_at_least(
            "bytes within groups",
            float(np.nansum(context.trace["group_bytes"])),
            expected * (1 - SUM_TOLERANCE),
            "bytes",
            "in every step, each member receives the model and returns a gradient",
        )


def _check_clocks(context: _CheckContext) -> Iterator[CheckResult]:
    # Older traces identify hosts only by name, not by their running kernel.
    clocks = find_value(context.trace.provenance, "clocks")
    clocks = clocks or find_value(context.trace.provenance, "hosts")
    error = context.trace["clock_error"]
    offsets = np.abs(
        np.stack(
            [context.trace["clock_offset_start"], context.trace["clock_offset_end"]]
        )
    )
    same_clock = np.zeros(context.trial.ranks, bool)
    same_clock[0] = True
    if isinstance(clocks, list) and len(clocks) == context.trial.ranks:
        same_clock = np.array([clock == clocks[0] for clock in clocks])
    yield check_at_most(
        "same clock on one host",
        (offsets - error)[:, same_clock].max(),
        0.0,
        "s beyond the clock error",
        "ranks that run under the same kernel as rank 0 share its clock",
    )


def _check_evaluation_points(context: _CheckContext) -> Iterator[CheckResult]:
    times = context.trace["copy_time"]
    if times.size:
        yield check_at_least(
            "evaluation points in order",
            np.nanmin(np.diff(times, axis=1), initial=0.0),
            0.0,
            "s between snapshots",
            "snapshots are evaluated in the order in which they were taken",
        )
    met = bool(trace_metrics.target_met_mask(context.trace).any())
    met |= (
        trace_metrics.target_metrics(context.trace).first_crossing.seconds is not None
    )  # by the median worker
    reported = context.trace.status == "reached"
    if context.is_finite:
        yield CheckResult(
            "status",
            passed=met == reported,
            found=context.trace.status,
            expected="reached" if met else "not reached",
            why="the status follows from the evaluated losses and accuracies",
        )


def _check_causality(context: _CheckContext) -> Iterator[CheckResult]:
    """Check that evaluated models existed at their times, which are on the grid."""
    trace, stored = context.trace, context.trace.time_to_target
    times = trace["moment_time"]
    if stored is None or not times.size:  # formats 1 to 8 do not guarantee this
        return
    yield check_at_most(
        "causal snapshots",
        np.nanmax(trace["copy_time"] - times, initial=-inf),
        CLOCK_TOLERANCE,
        "s after their evaluation point",
        "the model evaluated for a time consists of models that existed by then",
    )
    steps = trace["copy_steps"].astype(np.intp)
    cumulative_seconds = np.pad(
        np.nancumsum(trace["duration"], axis=1), ((0, 0), (1, 0))
    )
    yield check_at_most(
        "causal gradients",
        (np.take_along_axis(cumulative_seconds, steps, axis=1) - times).max(),
        CLOCK_TOLERANCE * (1 + steps.max()),
        "s of steps beyond their evaluation point",
        "a snapshot contains only steps that had ended when it was taken",
    )
    yield _check_time_to_target(context, stored)
    if context.trial.measure.evaluate_every:
        return
    nearest = [grid.time_after(time * (1 - SUM_TOLERANCE)) for time in times[:-1]]
    yield check_at_most(
        "one time grid",
        np.abs(times[:-1] - nearest).max(initial=0.0),
        CLOCK_TOLERANCE,
        "s from the grid",
        "all trials are evaluated at times of the same grid, and at their end",
    )


def _check_time_to_target(
    context: _CheckContext, stored: time_to_target.TimeToTarget
) -> CheckResult:
    arrays = {name: context.trace[name] for name in VARIABLES}
    compute = time_to_target.compute
    expected = compute(arrays, context.trial, interpolate=stored.interpolated)
    if stored.sustained is None:  # a trace of an earlier version
        expected = structs.replace(expected, sustained=None)
    if stored.spacing is None:
        expected = expected.without_noise()
    return CheckResult(
        "time to target",
        passed=stored == expected,
        found=f"{stored.seconds} s by rule {stored.rule}",
        expected=f"{expected.seconds} s by rule {expected.rule}",
        why="the time follows from the evaluated losses and the step times",
    )


def _check_staleness(context: _CheckContext) -> Iterator[CheckResult]:
    stale = context.trace["staleness"][context.is_worker]
    stale = stale[np.isfinite(stale)]
    if not stale.size:
        return
    setup = context.algorithm.setup(
        context.trial.algorithm.settings, context.trial.ranks
    )
    high = context.algorithm.stale(setup)[1]
    was_stopped = (
        context.trace.interruptions
        or context.segments
        or may_have_paused(context.trace)
    )
    if was_stopped and not context.algorithm.synchronous:
        high = inf  # no rank waits for a stopped one, so others can get ahead
    yield CheckResult(
        "staleness",
        passed=bool(stale.min() >= 0.0 and stale.max() <= high),
        found=f"{stale.min():g} to {stale.max():g}",
        expected="at least 0" if high == inf else f"0 to {high:g}",
        why="no gradient is applied before it is computed"
        + ("" if high == inf else ", and the algorithm enforces an upper bound"),
    )


def _check_markers(context: _CheckContext) -> Iterator[CheckResult]:
    """Check that marked gradients arrived whole, once each."""
    if np.isnan(context.trace["marker_model_error"]).all():
        return
    damage = describe_damage(context.trace)
    reason = "the algorithm promises every gradient the same weight"
    yield CheckResult(
        "marked gradients", not damage, damage or "whole", "whole", reason
    )


CHECKS: tuple[Callable[[_CheckContext], Iterator[CheckResult]], ...] = (
    _check_variables,
    _check_spans,
    _check_gradient_counts,
    _check_equal_steps,
    _check_segments,
    _check_budget,
    _check_replicas,
    _check_weights,
    _check_bytes,
    _check_transfers,
    _check_group_bytes,
    _check_clocks,
    _check_evaluation_points,
    _check_causality,
    _check_staleness,
    _check_markers,
)
"""All check functions; each yields the results that apply to a trial."""
