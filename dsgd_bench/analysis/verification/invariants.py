"""Verification of a finished trial against invariants that its trace must satisfy.

The checks use only the trace and cannot fail because of randomness or machine load. A
failure therefore indicates a bug in this program or the MPI library, or a damaged file.
Tolerances cover only rounding and clock error. For the results that papers *predict*,
see `analysis.expectations.checks`.
"""

from collections.abc import Callable, Iterator
from math import ceil, inf, sqrt
from typing import TYPE_CHECKING

import numpy as np

from dsgd_bench.algorithms.base import Algorithm, silent
from dsgd_bench.algorithms.facts import Floats
from dsgd_bench.analysis import labels
from dsgd_bench.analysis.algorithm_facts import algorithm_facts
from dsgd_bench.analysis.metrics import trace_metrics
from dsgd_bench.analysis.metrics.run_record import SPANS
from dsgd_bench.analysis.verification import value_ranges
from dsgd_bench.analysis.verification.results import (
    ROUNDING,
    Check,
    Verification,
    at_least,
    at_most,
    equal,
)
from dsgd_bench.analysis.verification.value_ranges import RESOLUTION
from dsgd_bench.config import naming
from dsgd_bench.config.identity import trial_id
from dsgd_bench.exchanges.termination import REPORT_FRACTION
from dsgd_bench.plugins import loader
from dsgd_bench.trace import grid, time_to_target
from dsgd_bench.trace.variables import VARIABLES

if TYPE_CHECKING:
    from dsgd_bench.trace import Trace

LUCK = 8.0
"""lambda of N. J. Higham and T. Mary (SIAM J. Sci. Comput. 41, 2019): k rounding errors
sum to at most lambda sqrt(k) unit roundoffs with probability 1 - 2 exp(-lambda^2/2)."""


def verify(trace: "Trace") -> Verification:
    """Verify the merged trace of a finished trial.

    Checks that compare models are skipped if the trial diverged.
    """
    trial = trace.trial
    words = [
        f"{naming.algorithm_label(trial)} on {trial.ranks} ranks",
        labels.slowdown(trial),
    ]
    label = f"{', '.join(words)}, seed {trial.seed}"
    subject = _Subject(trace, algorithm_facts(trial))
    checks: list[Check] = []
    with np.errstate(all="ignore"):  # invalid values are reported by `_variables`
        for find in CHECKS:
            try:
                checks += find(subject)
            except Exception:
                # Invalid data that an earlier check reported explains the exception.
                if all(check.passed for check in checks):
                    raise
    return Verification(trial_id(trial), label, tuple(checks))


class _Subject:
    """A trace, with derived values that several checks share."""

    def __init__(self, trace: "Trace", algorithm: Algorithm | None) -> None:
        self.trace, self.trial = trace, trace.trial
        self.has_facts = algorithm is not None
        self.algorithm = algorithm or silent(trace.trial.algorithm.kind)
        self.works = np.asarray(trace["serves"] == 0.0)
        self.workers = int(self.works.sum())
        self.steps = trace["steps_done"][self.works]
        self.unit = float(np.finfo(trace.trial.problem.dtype).eps) / 2

    @property
    def sound(self) -> bool:
        """Whether the models were finite throughout."""
        losses = self.trace["loss_of_mean"]
        return self.trace.status != "diverged" and bool(np.isfinite(losses).all())

    def carried(self, way: str, *, works: bool | None = None) -> float:
        """Return the bytes of all ranks, workers or servers, including the drain."""
        every = np.ones_like(self.works)
        ranks = every if works is None else self.works == works
        names = (f"bytes_{way}", f"drain_bytes_{way}")
        return sum(float(np.nansum(self.trace[name][ranks])) for name in names)


def _variables(s: _Subject) -> Iterator[Check]:
    why = "no run can record such a value: the file is damaged"
    found = tuple(value_ranges.impossible(s.trace))
    for name, is_now, can_be in {each[0]: each for each in found}.values():
        yield Check(f"variable {name}", False, is_now, can_be, why)
    if not found:
        told = "all values valid"
        yield Check("variables", True, told, told, "a run records only valid values")


def _spans(s: _Subject) -> Iterator[Check]:
    trace = s.trace
    lasted, other = trace["duration"], trace["other"]
    known = np.isfinite(lasted)
    error = np.abs(sum(trace[span] for span in SPANS) - lasted)[known]
    yield at_most(
        "time categories add up",
        error.max(initial=0.0),
        RESOLUTION,
        "s",
        "each second of a step belongs to exactly one time category",
    )
    yield at_least(
        "no time counted twice",
        other[known].min(initial=0.0),
        -RESOLUTION,
        "s of 'other'",
        "time that is counted in two categories makes 'other' negative",
    )
    ends = (trace["start"] + lasted)[:, :-1]
    gaps = (trace["start"][:, 1:] - ends)[np.isfinite(trace["start"][:, 1:])]
    yield at_least(
        "steps do not overlap",
        gaps.min(initial=0.0),
        -RESOLUTION,
        "s between steps",
        "a single thread runs all steps of a rank",
    )


def _gradients(s: _Subject) -> Iterator[Check]:
    counted, batch = s.trace["samples_done"], s.trial.problem.batch
    rows = np.isfinite(s.trace["duration"]).sum(axis=1)
    missing = np.abs(rows - s.trace["steps_done"]).max()
    yield at_most(
        "every step recorded", missing, 0.0, "steps", "each step writes one row"
    )
    wrong = np.abs(counted - np.where(s.works, s.trace["steps_done"] * batch, 0.0))
    yield at_most(
        "every gradient counted",
        wrong.max(),
        0.0,
        "samples",
        f"a worker processes {batch} samples per step, and a server processes none",
    )


def _lock_step(s: _Subject) -> Iterator[Check]:
    if s.algorithm.synchronous:
        yield at_most(
            "equal steps",
            s.steps.max() - s.steps.min(),
            0.0,
            "steps apart",
            "in a synchronous algorithm, all workers end after the same step",
        )


def _budget(s: _Subject) -> Iterator[Check]:
    """Check the run against those limits of `budget.Budget` that are exact."""
    budget, batch = s.trial.budget, s.trial.problem.batch
    done, n = float(s.steps.sum()), s.workers
    limits = [budget.steps * n] if budget.steps else []
    limits += [ceil(budget.samples / batch)] if budget.samples else []
    if budget.epochs:
        limits.append(ceil(budget.epochs * s.trace.epoch_samples / batch))
    if limits:
        limit = min(limits)
        over = n - 1
        if not (s.has_facts and s.algorithm.end_together):
            # A worker sees the global gradient count only when it next reports.
            over = 2 * n * ceil(max(1.0, REPORT_FRACTION * limit / n))
        yield at_most(
            "within the budget",
            done,
            limit + over,
            "gradients",
            f"the budget is {limit} gradients, plus those in progress when it ran out",
        )
    if limits and not budget.seconds:
        why = "only the budget ends a run"
        yield at_least("budget used up", done, min(limits), "gradients", why)
    if not budget.seconds:
        return
    last_begun, lasted = _clock_readings(s)
    if not limits:
        who = lasted[:1] if s.algorithm.end_together else lasted
        why = "only the budget ends a run"
        least = budget.seconds - RESOLUTION
        yield at_least("budget used up", who.min(), least, "s", why)
    if not s.algorithm.end_together:
        yield at_most(
            "no step after the time limit",
            last_begun.max(),
            budget.seconds + RESOLUTION,
            "s at the start of the last step",
            "a worker checks its clock before it starts a step",
        )


def _clock_readings(s: _Subject) -> tuple[Floats, Floats]:
    """Return each worker's own clock at the start of its last step, and at its end.

    After a stop, every clock resumes from the time at which the last rank stopped. The
    sum of a worker's step durations excludes the time spent waiting for that rank.
    """
    starts, durations = s.trace["start"][s.works], s.trace["duration"][s.works]
    resumed = [float(stop.get("seconds", 0.0)) for stop in s.trace.interruptions]
    origins = np.array([0.0, *resumed])
    last_begun, ended = np.zeros(s.workers), np.full(s.workers, origins[-1])
    for worker, (start, duration) in enumerate(zip(starts, durations, strict=True)):
        taken = np.isfinite(duration)
        if not taken.any():
            continue
        middles = start[taken] + duration[taken] / 2
        segments = np.searchsorted(origins[1:], middles)
        in_last_segment = duration[taken][segments == segments[-1]]
        last_begun[worker] = origins[segments[-1]] + in_last_segment[:-1].sum()
        ended[worker] = max(ended[worker], last_begun[worker] + in_last_segment[-1])
    return last_begun, ended


def _replicas(s: _Subject) -> Iterator[Check]:
    """Check the consensus distance of replicas that should be identical.

    The mean of n equal numbers incurs n rounding errors. If replicas add the same
    gradients in different orders, each gradient adds one rounding error per replica.
    """
    apart, norm = s.trace["consensus_distance"], s.trace["norm_of_mean"]
    if not s.sound or np.isnan(norm).all():  # trace formats 1 and 2 have no norms
        return
    if "identical" in s.algorithm.traits:
        # The limit exceeds n roundoffs because the squared differences are rounded too.
        far = apart / np.maximum(norm, np.finfo(float).tiny)
        if s.trace.time_to_target is not None and not s.works.all():
            far = far[-1:]  # during the run the servers' model is ahead of the workers'
        yield at_most(
            "identical replicas",
            far.max(),
            2.0 * (s.trial.ranks + 1) * s.unit,
            "consensus distance / model norm",
            "all workers apply the same gradients; averaging adds n rounding errors",
        )
    if "eventually-identical" in s.algorithm.traits:
        roundings = float(s.steps.sum()) + s.trial.ranks
        largest = float((norm + apart).max()) or 1.0
        yield at_most(
            "equal final replicas",
            float(apart[-1]) / largest,
            2.0 * LUCK * sqrt(roundings) * s.unit,
            "consensus distance / model norm",
            "all workers eventually apply the same gradients, in different orders",
        )


def _weights(s: _Subject) -> Iterator[Check]:
    weights = s.trace["weight"][s.works]
    if "push-sum" not in s.algorithm.traits or not np.isfinite(weights).any():
        return
    yield Check(
        "positive weights",
        passed=bool(np.nanmin(weights) > 0.0),
        found=f"{np.nanmin(weights):.4g}",
        expected="above 0",
        why="a rank keeps part of its weight in every step, and receiving only adds",
    )
    if s.algorithm.synchronous:
        steps = np.flatnonzero(np.isfinite(weights).all(axis=0))
        off = np.abs(weights[:, steps].sum(axis=0) / s.workers - 1.0)
        # Each step splits a weight into at most n parts and sums at most n parts.
        allowed = 2.0 * (s.workers + 1) * s.unit * (steps + 1.0)
        worst = int((off / allowed).argmax())
        yield at_most(
            "weights add up to n",
            off[worst],
            allowed[worst],
            f"of n in step {steps[worst]}",
            "exchanges conserve the total weight; each step rounds each part once",
        )


def _bytes(s: _Subject) -> Iterator[Check]:
    """Compare bytes sent with bytes received, including those in flight at the end.

    A plug-in may drop messages or transfer one-sidedly without declaring it, so only
    invariants that follow from its declared facts are checked.
    """
    out, into = s.carried("out"), s.carried("in")
    builtin = not loader.is_pinned(s.trial.algorithm.kind)
    if s.trial.ranks > s.workers and (builtin or "center" in s.algorithm.traits):
        for way, sent, got in (
            ("to servers", s.carried("out", works=True), s.carried("in", works=False)),
            (
                "from servers",
                s.carried("out", works=False),
                s.carried("in", works=True),
            ),
        ):
            why = "both sides count every byte that they send and receive"
            yield equal(f"bytes {way}", got, sent, "bytes received", why)
    elif s.algorithm.loses_messages:
        why = "a message is counted when it is read, and some are never read"
        most = out * (1 + ROUNDING)
        yield at_most("received at most sent", into, most, "bytes received", why)
    elif builtin:
        why = "both ends count every transfer, even if it completes after the run"
        yield equal("bytes in and out", into, out, "bytes received", why)


def _clocks(s: _Subject) -> Iterator[Check]:
    # Older traces identify hosts only by name, not by their running kernel.
    clocks = labels.fact(s.trace.provenance, "clocks")
    clocks = clocks or labels.fact(s.trace.provenance, "hosts")
    error = s.trace["clock_error"]
    offsets = np.abs(
        np.stack([s.trace["clock_offset_start"], s.trace["clock_offset_end"]])
    )
    same = np.zeros(s.trial.ranks, bool)
    same[0] = True
    if isinstance(clocks, list) and len(clocks) == s.trial.ranks:
        same = np.array([clock == clocks[0] for clock in clocks])
    yield at_most(
        "same clock on one host",
        (offsets - error)[:, same].max(),
        0.0,
        "s beyond the clock error",
        "ranks that run under the same kernel as rank 0 share its clock",
    )


def _moments(s: _Subject) -> Iterator[Check]:
    times = s.trace["copy_time"]
    if times.size:
        yield at_least(
            "evaluation points in order",
            np.diff(times, axis=1).min(initial=0.0),
            0.0,
            "s between snapshots",
            "snapshots are evaluated in the order in which they were taken",
        )
    met = bool(trace_metrics.at_target(s.trace).any())
    met |= trace_metrics.target(s.trace).seconds is not None  # by the median worker
    stated = s.trace.status == "reached"
    if s.sound:
        yield Check(
            "status",
            passed=met == stated,
            found=s.trace.status,
            expected="reached" if met else "not reached",
            why="the status follows from the evaluated losses and accuracies",
        )


def _causality(s: _Subject) -> Iterator[Check]:
    """Check that evaluated models existed at their times, which are on the grid."""
    trace, stored = s.trace, s.trace.time_to_target
    times = trace["moment_time"]
    if stored is None or not times.size:  # formats 1 to 8 do not guarantee this
        return
    yield at_most(
        "causal snapshots",
        (trace["copy_time"] - times).max(),
        RESOLUTION,
        "s after their evaluation point",
        "the model evaluated for a time consists of models that existed by then",
    )
    steps = trace["copy_steps"].astype(np.intp)
    spent = np.pad(np.nancumsum(trace["duration"], axis=1), ((0, 0), (1, 0)))
    yield at_most(
        "causal gradients",
        (np.take_along_axis(spent, steps, axis=1) - times).max(),
        RESOLUTION * (1 + steps.max()),
        "s of steps beyond their evaluation point",
        "a snapshot contains only steps that had ended when it was taken",
    )
    nearest = [grid.time_after(time * (1 - ROUNDING)) for time in times[:-1]]
    yield at_most(
        "one time grid",
        np.abs(times[:-1] - nearest).max(initial=0.0),
        RESOLUTION,
        "s from the grid",
        "all trials are evaluated at times of the same grid, and at their end",
    )
    arrays = {name: trace[name] for name in VARIABLES}
    expected = time_to_target.read(arrays, s.trial)
    yield Check(
        "time to target",
        passed=stored == expected,
        found=f"{stored.seconds} s by rule {stored.rule}",
        expected=f"{expected.seconds} s by rule {expected.rule}",
        why="the time follows from the evaluated losses and the step times",
    )


def _staleness(s: _Subject) -> Iterator[Check]:
    stale = s.trace["staleness"][s.works]
    stale = stale[np.isfinite(stale)]
    if not stale.size:
        return
    setup = s.algorithm.setup(s.trial.algorithm.settings, s.trial.ranks)
    high = s.algorithm.stale(setup)[1]
    if s.trace.interruptions and not s.algorithm.synchronous:
        high = inf  # no rank waits for a stopped one, so others can get ahead
    yield Check(
        "staleness",
        passed=bool(stale.min() >= 0.0 and stale.max() <= high),
        found=f"{stale.min():g} to {stale.max():g}",
        expected="at least 0" if high == inf else f"0 to {high:g}",
        why="no gradient is applied before it is computed"
        + ("" if high == inf else ", and the algorithm enforces an upper bound"),
    )


CHECKS: tuple[Callable[[_Subject], Iterator[Check]], ...] = (
    _variables,
    _spans,
    _gradients,
    _lock_step,
    _budget,
    _replicas,
    _weights,
    _bytes,
    _clocks,
    _moments,
    _causality,
    _staleness,
)
"""All check functions; each yields the results that apply to a trial."""
