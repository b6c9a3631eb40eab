"""Checks of the expected staleness, consensus distance and push-sum weights.

Notation: n workers, m of which are s times slower.
"""

from collections.abc import Iterator, Sequence
from math import inf

from dsgd_bench.algorithms.facts import amount
from dsgd_bench.analysis.comparison import Line
from dsgd_bench.analysis.expectations.findings import (
    TOLERANCE,
    Finding,
    entry,
    failed,
    judged,
    mean,
    slowed,
    slower,
    split,
    unknown,
)
from dsgd_bench.analysis.metrics.run_record import Row

ROUNDING = 1e-4
"""Consensus distance that counts as zero. For replicas that are only eventually
identical, it is relative to the largest distance during the run."""
IN_STEP = "equally fast simulated workers stay in lockstep: set compute.variation"
WEIGHTS = 1e-5
"""Tolerated deviation of the sum of 32-bit push-sum weights from n, relative to n."""


def bounded(lines: Sequence[Line]) -> Iterator[Finding]:
    """Compare the maximum staleness with the bound that the algorithm enforces."""
    for line in lines:
        algorithm, row = entry(line), line.group.first
        if algorithm is None or (
            algorithm.staleness == "steps" and row.trial.workers < 2
        ):
            continue  # a single worker receives no messages, so none is stale
        setup = algorithm.setup(row.trial.settings, row.trial.ranks)
        least, most = algorithm.stale(setup)
        if most == inf:
            continue
        # The lower bound applies only after the warm-up and one step with no message.
        warm_up = amount(algorithm.warm_up, setup)
        begun = warm_up + 1 < min(row.times.steps_per_rank, default=0)
        low = least if least and begun and row.trial.workers > 1 else None
        yield judged(
            line,
            line.group.maximum(lambda row: row.staleness.largest),
            low=low,
            high=most,
        )


def _in_step(row: Row) -> bool:
    """Return whether the workers are simulated without compute-time variation."""
    exact = row.trial.factors.get("compute.variation", 0.0) == 0.0
    return row.fabric == "virtual" and exact


def typical(lines: Sequence[Line]) -> Iterator[Finding]:
    """Compare the mean staleness with its value at equal worker speeds."""
    for line in lines:
        if _counts_all(line):
            row = line.group.first
            low, high = _ordinary(line)
            # Short runs fall below it: their first gradients are hardly delayed.
            low = low * (1 - TOLERANCE) if row.trial.workers > 1 else 0.0
            average = line.group.median(lambda row: row.staleness.mean)
            found = judged(line, average, low=low, high=high * (1 + TOLERANCE))
            too_fresh = average is not None and average < low
            yield unknown(line, IN_STEP) if too_fresh and _in_step(row) else found


def slow_is_stale(lines: Sequence[Line]) -> Iterator[Finding]:
    """Compare a straggler's staleness with the others' gradients during its step."""
    for line, baseline, factor in slowed(lines):
        if _counts_all(line):
            row = line.group.first
            slow, _ = split(line, lambda row: row.staleness.per_rank)
            fast = row.trial.workers - row.trial.slow_ranks
            low, high = (
                s * fast + row.trial.slow_ranks - 1 for s in slower(baseline, factor)
            )
            unsent = _ordinary(line)[1] - _ordinary(line)[0]
            yield judged(
                line,
                mean(slow),
                low=low * (1 - TOLERANCE),
                high=(high + unsent) * (1 + TOLERANCE),
            )


def others_are_not(lines: Sequence[Line]) -> Iterator[Finding]:
    """Check that a straggler does not increase the staleness of the other workers."""
    for line, _, _ in slowed(lines):
        if _counts_all(line):
            _, others = split(line, lambda row: row.staleness.per_rank)
            high = _ordinary(line)[1] * (1 + TOLERANCE)
            yield judged(line, mean(others), high=high)


def older_models(lines: Sequence[Line]) -> Iterator[Finding]:
    """Check that mixed models are at least as stale as they are without slowdown."""
    for line, baseline, _ in slowed(lines):
        algorithm = entry(line)
        if (
            algorithm
            and algorithm.staleness == "steps"
            and algorithm.keeps_step is False
        ):
            before = baseline.median(lambda row: row.staleness.mean)
            yield judged(
                line, line.group.median(lambda row: row.staleness.mean), low=before
            )


def same_model(lines: Sequence[Line]) -> Iterator[Finding]:
    """Check the consensus distance of algorithms whose replicas should be equal."""
    for line in lines:
        algorithm, group = entry(line), line.group
        if algorithm and "identical" in algorithm.traits:
            yield judged(
                line, group.maximum(lambda row: row.quality.widest), high=ROUNDING
            )
        elif algorithm and "eventually-identical" in algorithm.traits:
            widest = group.maximum(lambda row: row.quality.widest) or 0.0
            last = group.maximum(lambda row: row.quality.distance)
            yield judged(line, last, high=ROUNDING * max(widest, ROUNDING))


def positive_weights(lines: Sequence[Line]) -> Iterator[Finding]:
    """Check that push-sum weights are positive and sum to n."""
    for line in lines:
        algorithm, row = entry(line), line.group.first
        if not algorithm or "push-sum" not in algorithm.traits:
            continue
        if not amount(
            algorithm.weighted, algorithm.setup(row.trial.settings, row.trial.ranks)
        ):
            continue
        least = min(line.group.values(lambda row: row.weights.least), default=None)
        found = judged(line, least, low=1e-12, why="a weight is not positive")
        missing = line.group.maximum(lambda row: row.weights.departure) or 0.0
        if missing > WEIGHTS:
            found = failed(found, f"the sum of the weights is off by {missing:.2g} n")
        yield found


def _counts_all(line: Line) -> bool:
    """Return whether staleness is unbounded and counts the updates of all workers."""
    algorithm, trial = entry(line), line.group.first.trial
    families = ("gradients", "versions", "sets")
    return (
        algorithm is not None
        and algorithm.staleness in families
        and algorithm.keeps_step is False
        and algorithm.stale(algorithm.setup(trial.settings, trial.ranks))[1] == inf
    )


def _ordinary(line: Line) -> tuple[float, float]:
    """Return the range of mean staleness, n - 1 to (n - 1)(K + 1)/2.

    K is the number of gradients that are summed into one message.
    """
    algorithm, row = entry(line), line.group.first
    others = row.trial.workers - 1.0
    if algorithm is None:
        return others, others
    sums = amount(
        algorithm.summed, algorithm.setup(row.trial.settings, row.trial.ranks)
    )
    return others, others * (sums + 1) / 2
