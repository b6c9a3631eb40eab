"""Metrics extracted from one trace: timing, traffic, staleness and model quality.

The metrics cover only the workers, because only they compute gradients. The traffic of
parameter servers is reported separately.
"""

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING

import numpy as np

from dsgd_bench.analysis.algorithm_facts import algorithm_facts
from dsgd_bench.analysis.metrics import step_time
from dsgd_bench.analysis.metrics.blocked_time import BLOCKED, BlockedMap
from dsgd_bench.analysis.metrics.run_record import (
    SPANS,
    Quality,
    Staleness,
    Target,
    Times,
    Traffic,
    Weights,
)
from dsgd_bench.analysis.metrics.staleness import loose

if TYPE_CHECKING:
    from dsgd_bench.trace import Trace

UNCOUNTED = 2.0**53
"""Upper limit of all counts: above it, a float64 cannot represent every integer."""

ASYNCHRONOUS = re.compile(r"""["']asynchronous["']""")
"""The trait as a string literal in the source of a plug-in."""


def _workers(trace: "Trace") -> np.ndarray:
    """Return a mask of the ranks that compute gradients, shape (ranks,)."""
    return np.asarray(trace["serves"] == 0.0)


def time_per_epoch(trace: "Trace") -> float | None:
    """Return the seconds per epoch: epoch size divided by total worker throughput.

    Return None if the run crashed or no worker took a step.
    """
    if trace.status == "crashed":
        return None
    works = _workers(trace)
    samples, elapsed = trace["samples_done"][works], trace["elapsed"][works]
    ran = np.isfinite(elapsed) & (elapsed > 0.0)
    samples, elapsed = samples[ran], elapsed[ran]
    if elapsed.size and _ended_together(trace):
        # All took the same steps, so a worker that finished early was not faster.
        elapsed = np.full_like(elapsed, elapsed.max())
    rate = float(np.sum(samples / elapsed))
    return trace.epoch_samples / rate if rate > 0.0 else None


def _ended_together(trace: "Trace") -> bool:
    """Return whether the algorithm makes all workers end after the same step.

    Plug-ins are not executed, and traces from older releases have no stored facts for
    them. Such a run qualifies if all workers took the same number of steps. Since that
    can happen by chance, the stored source must also lack the trait ``asynchronous``.
    """
    if known := algorithm_facts(trace.trial):
        return known.end_together
    steps = trace["steps_done"][_workers(trace)]
    texts = (source.text for source in trace.trial.sources.values())
    return bool((steps == steps[0]).all()) and not any(map(ASYNCHRONOUS.search, texts))


def at_target(trace: "Trace") -> np.ndarray:
    """Return a mask of the evaluation points that meet the target, shape (points,)."""
    losses, accuracies = trace["loss_of_mean"], trace["accuracy_of_mean"]
    return trace.trial.measure.met(losses, accuracies)


def target(trace: "Trace") -> Target:
    """Return the time to target that a trace stores; a crashed run has none."""
    stored = trace.time_to_target
    if trace.status == "crashed":
        return Target()
    if stored is None:
        return _legacy_target(trace)
    return Target(
        seconds=stored.seconds,
        epochs=None if stored.samples is None else stored.samples / trace.epoch_samples,
        gap=stored.resolution,
        rule=stored.rule,
        free_average=stored.free_average,
        all_reduce=stored.all_reduce,
    )


def _legacy_target(trace: "Trace") -> Target:
    """Return the first evaluation point at the target, as formats 1 to 8 define it."""
    met = at_target(trace)
    if not met.any():
        return Target(legacy=trace.trial.measure.has_target)
    first = int(met.argmax())
    times, samples = trace["moment_time"], trace["moment_samples"]
    return Target(
        seconds=float(times[first]),
        epochs=float(samples[first]) / trace.epoch_samples,
        gap=float(times[first] - times[max(first - 1, 0)]),
        free_average=float(times[first]),
        legacy=True,
    )


def times(trace: "Trace") -> Times:
    """Return the time per epoch and per step, the time breakdown, and waiting times."""
    works = _workers(trace)
    done = np.nan_to_num(trace["steps_done"][works])
    per_rank = {span: np.nansum(trace[span][works], axis=1) for span in SPANS}
    own = (per_rank["compute"] + per_rank["injected"]) / np.maximum(done, 1)
    blocked = sum(per_rank[span] for span in BLOCKED)
    spent = np.asarray(sum(per_rank.values()))
    shared = per_rank["waiting"] / np.where(spent > 0.0, spent, 1.0)
    waited = _finite(trace["waited_for"][works])
    waited = waited[(waited >= 0) & (waited < len(works))].astype(int)
    return Times(
        per_epoch=time_per_epoch(trace),
        per_step=step_time.time_per_step(trace),
        seconds={span: float(per_rank[span].sum()) for span in SPANS},
        overlapped=float(np.nansum(trace["overlapped"][works], axis=1).mean()),
        blocked=float(np.mean(blocked)),
        blocked_map=BlockedMap.of(trace),
        steps_per_rank=tuple(int(count) for count in np.clip(done, 0, UNCOUNTED)),
        waiting_per_rank=tuple(shared.tolist()) if spent.any() else (),
        power=power(trace),
        worst_rank=int(own.argmax()) if own.any() else None,
        waited_for=int(np.bincount(waited).argmax()) if waited.size else None,
    )


def power(trace: "Trace") -> float | None:
    """Return the mean power of all hosts in watts; None if any host lacks a reading."""
    firsts = trace["node_rank"] == 0.0
    used, end = (
        float(trace["energy"][firsts].sum()),
        np.nanmax(trace["elapsed"], initial=0.0),
    )
    return float(used / end) if firsts.any() and used >= 0.0 and end > 0.0 else None


def traffic(trace: "Trace") -> Traffic:
    """Return bytes, messages and exchanges per gradient, of workers and of servers."""
    works = _workers(trace)
    gradients = float(np.nansum(trace["steps_done"][works]))
    counted = step_time.counted_bytes(trace)
    if not gradients:
        return Traffic(trace.model_bytes, counted=counted)

    def per_gradient(name: str, ranks: np.ndarray) -> float | None:
        return float(np.nansum(trace[name][ranks])) / gradients if ranks.any() else None

    by_workers = ~np.isin(trace["pair_rank"], np.flatnonzero(~works))
    started = float(trace["exchanges"][by_workers].sum())
    return Traffic(
        model_bytes=trace.model_bytes,
        bytes_out=per_gradient("bytes_out", works),
        messages=per_gradient("messages_out", works),
        drained=per_gradient("drain_bytes_out", works),
        server_out=per_gradient("bytes_out", ~works),
        server_in=per_gradient("bytes_in", ~works),
        exchanges=started / gradients if works.any() else None,
        counted=counted,
    )


def staleness(trace: "Trace") -> Staleness:
    """Return the staleness statistics of gradients and mixed models."""
    works = _workers(trace)
    stale = trace["staleness"][works]
    known = np.isfinite(stale)
    means = np.where(known, stale, 0.0).sum(1) / np.maximum(known.sum(1), 1)
    created = trace["start"][works].copy()
    for span in ("snapshot", "compute", "injected"):
        created += trace[span][works]
    seen = trace["start"][works] + trace["duration"][works]
    lacking = loose(created, seen, trace["delivered"][works])
    mean, largest = _extent(stale)
    loose_mean, loose_largest = _extent(lacking)
    age_mean, age_largest = _extent(trace["age"][works])
    return Staleness(
        kind=trace.staleness,
        mean=mean,
        largest=largest,
        per_rank=tuple(means.tolist()) if known.any() else (),
        counts=_counted(stale[known]),
        loose_mean=loose_mean,
        loose_largest=loose_largest,
        age_mean=age_mean,
        age_largest=age_largest,
    )


def weights(trace: "Trace") -> Weights:
    """Return the range of the push-sum weights and the error of their sum."""
    found = trace["weight"][_workers(trace)]
    together = found[:, np.isfinite(found).all(axis=0)]
    if not together.size:
        return Weights()
    ran = algorithm_facts(trace.trial)
    departures = np.abs(together.sum(axis=0) / len(found) - 1)
    return Weights(
        least=float(np.nanmin(found)),
        most=float(np.nanmax(found)),
        departure=float(departures.max()) if ran and ran.synchronous else None,
    )


def quality(trace: "Trace") -> Quality:
    """Return the final evaluation results and the loss curve."""
    times, losses = trace["moment_time"], trace["loss_of_mean"]
    curve = zip(times.tolist(), losses.tolist(), strict=True)
    average, own = _excess(trace)
    return Quality(
        # A diverged run has no final loss, even if earlier losses were finite.
        loss=None if trace.status == "diverged" else _last(losses),
        loss_error=_last(trace["loss_error"]),
        accuracy=_last(trace["accuracy_of_mean"]),
        distance=_last(trace["consensus_distance"]),
        widest=_extent(trace["consensus_distance"])[1],
        excess=average,
        own_excess=own,
        curve=tuple(point for point in curve if np.isfinite(point).all()),
    )


def _counted(values: np.ndarray) -> tuple[tuple[int, int], ...]:
    """Return (value, count) for each distinct value, in ascending order."""
    found, counts = np.unique(values.astype(np.int64), return_counts=True)
    return tuple(zip(found.tolist(), counts.tolist(), strict=True))


def _excess(trace: "Trace") -> tuple[float | None, float | None]:
    """Return the mean excess loss of the average model and of the local models.

    The excess loss is the loss minus the optimum. It is averaged over the samples
    processed, with linear interpolation between evaluation points.
    """
    done, lowest = trace["moment_samples"], trace.optimum
    if lowest is None or len(done) < 2 or done[-1] <= done[0]:
        return None, None

    def above(losses: np.ndarray, done: np.ndarray) -> float | None:
        if not np.isfinite(losses).all() or done[-1] <= done[0]:
            return None
        return float(np.trapezoid(losses - lowest, done) / (done[-1] - done[0]))

    own = trace["local_loss"]
    average = above(trace["loss_of_mean"], done)
    # Local models are not evaluated at every point, nor of every simulated worker.
    known = ~np.isnan(own).all(axis=0)
    if not known.any() or average is None:
        return average, None
    return average, above(np.nanmean(own[:, known], axis=0), done[known])


def _finite(values: np.ndarray) -> np.ndarray:
    return np.asarray(values[np.isfinite(values)])


def _extent(values: np.ndarray) -> tuple[float | None, float | None]:
    """Return the mean and maximum of the finite values, or (None, None)."""
    finite = _finite(values)
    return (float(finite.mean()), float(finite.max())) if finite.size else (None, None)


def _last(values: Sequence[float] | np.ndarray) -> float | None:
    """Return the last finite value, or None."""
    finite = _finite(np.asarray(values, dtype=np.float64))
    return float(finite[-1]) if finite.size else None
