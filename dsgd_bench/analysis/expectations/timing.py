"""Checks of the expected timing: the cost of stragglers, overlap and waiting time.

Notation: n workers, m of which are s times slower; t_c seconds per gradient and t_m
seconds per exchange.
"""

from collections.abc import Iterator, Sequence

from dsgd_bench.analysis.comparison import Line
from dsgd_bench.analysis.expectations.findings import (
    HOLDS,
    NOT_MEASURED,
    TOLERANCE,
    Finding,
    circumstances,
    entry,
    failed,
    judged,
    mean,
    name,
    slowed,
    slower,
    split,
    unknown,
)
from dsgd_bench.analysis.metrics import straggler
from dsgd_bench.analysis.summary import Group

IDLE = 0.05
"""Largest fraction of time spent waiting that still counts as not waiting."""
OVERLAP = 0.1
"""Relative noise tolerance when overlapped and sequential exchanges are compared."""
CLEAR = 4.0
"""Slowdown factor from which better convergence should not make up for waiting."""

LOCKS = "without a helper thread, averaging waits for the locks on both replicas"
"""Explanation of waiting in asynchronous algorithms that have no helper thread."""


def all_wait(lines: Sequence[Line]) -> Iterator[Finding]:
    """Check that a straggler sets the pace of algorithms that keep workers in step."""
    for line, baseline, factor in slowed(lines):
        if line.group.first.trial.keeps_step and line.against_baseline:
            computing = baseline.shares.get("compute", 1.0)
            # t_m adds to s t_c or overlaps with it; the unit is t_c + t_m.
            low = factor * computing * (1 - TOLERANCE)
            high = (1 + (factor - 1) * computing) * (1 + TOLERANCE)
            yield judged(line, line.against_baseline, low=low, high=high)


def rates_add_up(lines: Sequence[Line]) -> Iterator[Finding]:
    """Check that an asynchronous algorithm loses only the straggler's throughput."""
    for line, baseline, factor in slowed(lines):
        row = line.group.first
        if _keeps_own_pace(line) and line.against_baseline:
            low, high = (
                straggler.predicted(
                    row.trial.workers, row.trial.slow_ranks, s, synchronous=False
                )
                for s in slower(baseline, factor)
            )
            yield judged(
                line,
                line.against_baseline,
                low=low * (1 - TOLERANCE),
                high=high * (1 + TOLERANCE),
            )


def share_of_work(lines: Sequence[Line]) -> Iterator[Finding]:
    """Check the number of steps that the other workers take per straggler step."""
    for line, baseline, factor in slowed(lines):
        if _keeps_own_pace(line):
            slow, others = split(line, lambda row: row.times.steps_per_rank)
            low, high = slower(baseline, factor)
            own, theirs = mean(slow), mean(others)
            ratio = theirs / own if own and theirs else None
            yield judged(
                line, ratio, low=low * (1 - TOLERANCE), high=high * (1 + TOLERANCE)
            )


def overlaps(lines: Sequence[Line]) -> Iterator[Finding]:
    """Compare the time per epoch of overlapped and non-overlapped variants."""
    for line in lines:
        algorithm, row = entry(line), line.group.first
        form = algorithm.overlapped_form_of if algorithm else ""
        for other in lines if row.trial.slow_factor == 1.0 else ():
            beside = other.group.first
            same = (line.case, row.trial.slowdown) == (
                other.case,
                beside.trial.slowdown,
            )
            if same and form == beside.trial.algorithm:
                own, its = line.group.time_per_epoch, other.group.time_per_epoch
                ratio = own.value / its.value if own and its else None
                yield judged(line, ratio, high=1 + OVERLAP)


def first_to_target(lines: Sequence[Line]) -> Iterator[Finding]:
    """Compare the time to the target with AllReduce-SGD's under a slowdown."""
    for line, _, factor in slowed(lines):
        row = line.group.first
        if factor < CLEAR or row.trial.keeps_step is not False or not row.trial.target:
            continue
        if (algorithm := entry(line)) and algorithm.control:
            continue
        ratio = line.against_reference
        if ratio:
            yield judged(line, ratio, high=1.0)
        elif line.reference is None:
            yield unknown(line, "the study has no AllReduce-SGD to compare with")
        elif not line.reference_failed and not line.group.reached:
            found = unknown(line, "")
            yield failed(found, "missed the target, which AllReduce-SGD reached")
        elif line.group.reached and line.reference_failed:
            yield Finding(name(line), None, None, 1.0, HOLDS, "AllReduce-SGD missed it")
        else:
            yield unknown(line, "both algorithms missed the target: raise study.budget")


def jitter(lines: Sequence[Line]) -> Iterator[Finding]:
    """Compare the slowdown due to random delays with AllReduce-SGD's."""
    shown = [line for line in lines if _claims(line, "absorbs-delays")]
    random = [line for line in shown if line.group.first.trial.random_slowdown]
    for line in random:
        row = line.group.first
        reference = next(
            (
                other.against_baseline
                for other in lines
                if other.is_reference
                and (other.case, other.group.first.trial.slowdown)
                == (line.case, row.trial.slowdown)
            ),
            None,
        )
        if line.against_baseline is None or reference is None:
            yield unknown(line, "needs AllReduce-SGD and runs without slowdown")
            continue
        ratio = line.against_baseline.value / reference.value
        yield judged(line, ratio, high=1 + OVERLAP)
    if shown and not random:
        yield unknown(None, "the study has no random slowdown")


def slow_network(lines: Sequence[Line]) -> Iterator[Finding]:
    """Report that the papers' claims about slow networks are not checked."""
    if any(_claims(line, "slow-network") for line in lines):
        slow = any("links" in line.group.first.trial.slowdown for line in lines)
        never = "the study has no slow links"
        yield unknown(None, "no paper covers these slow links" if slow else never)


def nobody_waits(lines: Sequence[Line]) -> Iterator[Finding]:
    """Check the waiting time of algorithms in which no worker waits for another."""
    for line in lines:
        algorithm = entry(line)
        if algorithm and algorithm.waits_for == "none":
            why = f"{LOCKS}; " if algorithm.in_turn else ""
            yield judged(
                line,
                _waiting(line.group),
                high=100 * IDLE,
                why=why + circumstances(line),
            )


def only_the_server(lines: Sequence[Line]) -> Iterator[Finding]:
    """Check that the workers of an asynchronous server wait only for the server."""
    for line, baseline, _ in slowed(lines):
        algorithm, row = entry(line), line.group.first
        if algorithm and algorithm.waits_for == "servers" and not _restarts(line):
            before = _waiting(baseline) or 0.0
            found = judged(line, _waiting(line.group), high=before + 100 * IDLE)
            rank = line.group.median(lambda row: row.times.waited_for)
            if rank is not None and rank < row.trial.workers:
                found = failed(
                    found, f"rank {rank:.0f}, a worker, caused the most waits"
                )
            yield found


def for_the_slow_one(lines: Sequence[Line]) -> Iterator[Finding]:
    """Check that workers that keep in step wait for the straggler."""
    for line, _, _ in slowed(lines):
        algorithm, row = entry(line), line.group.first
        if not algorithm or not algorithm.keeps_step:
            continue
        slow, others = split(line, lambda row: row.times.waiting_per_rank)
        if not slow:
            yield unknown(line, NOT_MEASURED)
            continue
        found = judged(line, 100 * max(slow), high=100 * min(others))
        rank = line.group.median(lambda row: row.times.waited_for)
        meet = algorithm.waits_for == "all"
        if meet and rank is not None and rank not in row.trial.slow:
            found = failed(found, f"rank {rank:.0f} caused the most waits")
        yield found


def _restarts(line: Line) -> bool:
    """Return whether other workers' progress can make a worker abandon a gradient."""
    algorithm = entry(line)
    return algorithm is not None and "restarts" in algorithm.traits


def _keeps_own_pace(line: Line) -> bool:
    """Return whether each worker computes gradients independently of the others."""
    return line.group.first.trial.keeps_step is False and not _restarts(line)


def _claims(line: Line, claim: str) -> bool:
    """Return whether a paper makes this claim about the line's algorithm."""
    algorithm = entry(line)
    return algorithm is not None and claim in algorithm.claims


def _waiting(group: Group) -> float | None:
    """Return the percentage of time that the workers spent waiting."""
    share = group.shares.get("waiting")
    return None if share is None else 100 * share
