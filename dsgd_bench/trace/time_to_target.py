"""Time to target: the earliest time at which an available model meets the target.

It is the earlier of two times. The first is when the average model meets the target,
plus one all-reduce to form that average unless all workers or the servers hold it
already. The second is when the median worker's local model meets the target.

A trace stores this time for two crossings: the first evaluation point that meets the
target, and the point from which the target is sustained (`trace.sustained`). Between
such a point and the previous one, the margin to the target is interpolated linearly in
the number of gradients. The result is the end of the step that completes that number of
gradients: models change only when a step ends, so a time within a step would be too
early.

If memory limited the snapshots, or if the trial is evaluated per epoch, the points may
be so far apart that interpolation would give a time before the crossing. The result is
then the first point at the target.
"""

import math
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Literal

import numpy as np
from msgspec import Struct, structs
from numpy.typing import NDArray

from dsgd_bench.spec.target_margins import average_margins, local_margins
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trace.sustained import HOLD_FACTOR, sustained_index

Floats = NDArray[np.float64]

TargetRule = Literal[
    "all-workers", "server", "all-reduce", "median-worker", "free-average"
]
"""Holder of the model that met the target: all workers, the servers, all workers after
a final all-reduce, the median worker, or nobody (the untimed average of the papers)."""


class TimeToTarget(Struct, frozen=True):
    """Time to target of a trial; the fields are None if the target was missed.

    Attributes
    ----------
    seconds : float or None
        Time to target, from the common start.
    resolution : float or None
        Width in seconds of the interval that contains the crossing. Without a running
        average, it contains all crossings until the sustained one has held.
    samples : float or None
        Training samples processed by all workers until the crossing.
    rule : str or None
        The `TargetRule` that determined `seconds`.
    free_average : float or None
        Seconds until the average model met the target, without the cost of forming it.
    all_reduce : float or None
        Duration of a final all-reduce in seconds, whether or not `seconds` includes it;
        None if it was not measured.
    interpolated : bool
        Whether the crossing is interpolated, rather than the end of its interval.
    sustained : TimeToTarget or None
        The same fields for the sustained crossing, while those above describe the first
        one. None in traces of earlier versions.
    spacing : float or None
        The part of `resolution` that is due to the spacing of the evaluation points.
        None before trace format 14, where it is the whole `resolution`.
    """

    seconds: float | None = None
    resolution: float | None = None
    samples: float | None = None
    rule: TargetRule | None = None
    free_average: float | None = None
    all_reduce: float | None = None
    interpolated: bool = True
    sustained: "TimeToTarget | None" = None
    spacing: float | None = None

    def without_noise(self) -> "TimeToTarget":
        """Return the result as trace formats before 14 store it."""
        return structs.replace(
            self,
            resolution=self.resolution if self.spacing is None else self.spacing,
            spacing=None,
            sustained=self.sustained and self.sustained.without_noise(),
        )


class _Crossing(Struct, frozen=True):
    """An interpolated crossing of the target: time, resolution and gradient count.

    `noise` is the time from the first to the last crossing of the same curve.
    """

    seconds: float
    resolution: float
    gradients: float
    noise: float = 0.0


def median_margin(margins: NDArray[Any]) -> Floats:
    """Return the margin of the median worker, over axis 0.

    With an even number of workers, the worse of the two middle values is used. A result
    of at most 0 therefore means that more than half of the workers meet the target.
    """
    median: Floats = np.sort(margins, axis=0)[len(margins) // 2]
    return median


def median_worker(margins: NDArray[Any]) -> NDArray[np.intp]:
    """Return the index on axis 0 of the worker that has the `median_margin`."""
    index: NDArray[np.intp] = np.argsort(margins, axis=0)[len(margins) // 2]
    return index


def compute(
    arrays: Mapping[str, Floats], trial: Trial, *, interpolate: bool = True
) -> TimeToTarget:
    """Return the time to target of a trace, given its variables by name."""
    interpolate = interpolate and not trial.measure.evaluate_every
    first = _time_of_crossing(arrays, trial, _first_index, interpolate)
    find = partial(sustained_index, strict=trial.measure.average_window > 0)
    sustained = _time_of_crossing(arrays, trial, find, interpolate)
    return structs.replace(first, sustained=sustained)


def _first_index(_times: Floats, margins: Floats) -> int | None:
    met = margins <= 0.0
    return int(met.argmax()) if met.any() else None


def _time_of_crossing(
    arrays: Mapping[str, Floats],
    trial: Trial,
    find: Callable[[Floats, Floats], int | None],
    interpolate: bool,
) -> TimeToTarget:
    """Return the time to target; `find` selects a point by its time and margin."""
    measured = float(arrays["final_all_reduce"][0])
    all_reduce = measured if math.isfinite(measured) else None
    times, margins = arrays["moment_time"], average_margins(trial.measure, arrays)
    options: list[tuple[float, TargetRule, _Crossing]] = []
    free_average = None
    locate = partial(_locate_crossing, arrays, interpolate=interpolate)
    if trial.measure.evaluate_every:
        locate = partial(_crossing_at_pause, arrays)
    if (index := find(times, margins)) is not None:
        rule = _model_holder(arrays, trial, index)
        average = locate(np.arange(len(margins)), margins, index, rule)
        average = _with_noise(average, trial, times, margins)
        free_average = average.seconds
        if trial.measure.final_average == "free":
            rule = "free-average"
        all_reduce_cost = (all_reduce or 0.0) if rule == "all-reduce" else 0.0
        options.append((average.seconds + all_reduce_cost, rule, average))
    identical = any(rule == "all-workers" for _, rule, _ in options)
    if trial.measure.final_average == "charged" and not identical:
        points, margins = _median_worker_margins(arrays, trial)
        if (index := find(times[points], margins)) is not None:
            local = locate(points, margins, index, "median-worker")
            local = _with_noise(local, trial, times[points], margins)
            options.append((local.seconds, "median-worker", local))
    if not options:
        return TimeToTarget(all_reduce=all_reduce, interpolated=interpolate)
    seconds, rule, crossing = min(options, key=lambda option: option[0])
    samples = crossing.gradients * trial.mean_step_batch
    return TimeToTarget(
        seconds,
        crossing.resolution + crossing.noise,
        samples,
        rule,
        free_average,
        all_reduce,
        interpolate,
        spacing=crossing.resolution,
    )


def _with_noise(
    crossing: _Crossing, trial: Trial, times: Floats, margins: Floats
) -> _Crossing:
    """Add the time in which a curve meets the target and leaves it again.

    Evaluations at other steps could have put the crossing anywhere within that time.
    The rule for a running average leaves no such choice.
    """
    if trial.measure.average_window or not crossing.seconds:
        return crossing
    met = margins <= 0.0
    sustained = sustained_index(times, margins)
    end = math.inf if sustained is None else HOLD_FACTOR * times[sustained]
    last_miss = np.flatnonzero(~met & (times <= end)).max(initial=-1)
    last = min(last_miss + 1, len(times) - 1)
    return structs.replace(crossing, noise=float(times[last] - times[met.argmax()]))


def _model_holder(arrays: Mapping[str, Floats], trial: Trial, first: int) -> TargetRule:
    """Return the rule for the evaluated model, based on all points up to `first`."""
    if arrays["serves"].any():
        return "server"
    points = slice(first + 1)
    rounding = (trial.ranks + 1) * float(np.finfo(trial.problem.dtype).eps)
    distance = arrays["consensus_distance"][points]
    norm = arrays["norm_of_mean"][points]
    steps = arrays["copy_steps"][:, points]
    in_step = _has_reformed(arrays) or (steps == steps[0]).all()
    if (distance <= rounding * norm).all() and in_step:
        return "all-workers"
    return "all-reduce"


def _has_reformed(arrays: Mapping[str, Floats]) -> bool:
    """Return whether some ranks may have missed steps, which shifts their indices."""
    return len(arrays.get("segment_start", ())) > 1


def _median_worker_margins(
    arrays: Mapping[str, Floats], trial: Trial
) -> tuple[NDArray[np.intp], Floats]:
    """Return the points with evaluated local models, and the median margins there."""
    evaluated = ~np.isnan(arrays["local_loss"])  # the simulator samples the workers
    margins = local_margins(trial.measure, arrays)
    points = np.flatnonzero(evaluated.any(axis=0))
    return points, np.array(
        [median_margin(margins[evaluated[:, k], k]) for k in points]
    )


def _crossing_at_pause(
    arrays: Mapping[str, Floats],
    points: NDArray[np.intp],
    _margins: Floats,
    first: int,
    _rule: TargetRule,
) -> _Crossing:
    """Return ``points[first]`` itself, whose time includes the messages in flight."""
    times, point = arrays["moment_time"], int(points[first])
    gradients = arrays["copy_steps"][arrays["serves"] == 0.0, point].sum()
    resolution = times[point] - times[max(point - 1, 0)]
    return _Crossing(float(times[point]), float(resolution), float(gradients))


def _locate_crossing(
    arrays: Mapping[str, Floats],
    points: NDArray[np.intp],
    margins: Floats,
    first: int,
    rule: TargetRule,
    *,
    interpolate: bool,
) -> _Crossing:
    """Locate the crossing between ``points[first]`` and the point before."""
    if points[first] == 0:
        return _Crossing(0.0, 0.0, 0.0)
    after, before = int(points[first]), int(points[first - 1]) if first else 0
    is_worker = arrays["serves"] == 0.0
    steps = arrays["copy_steps"].astype(np.intp)
    # Column k is the time, on the common clock, at which a rank had completed k steps.
    ends = arrays["start"] + arrays["duration"]
    ends = np.pad(ends, ((0, 0), (1, 1)), constant_values=((0, 0), (0.0, np.nan)))
    holders = np.flatnonzero(~is_worker if rule == "server" else is_worker)
    latest = float(ends[holders, steps[holders, after]].max())
    if rule != "all-workers" and after == len(arrays["moment_time"]) - 1:
        latest = max(latest, float(arrays["moment_time"][-1]))  # messages were drained
    if rule == "all-workers" and not _has_reformed(arrays):
        # the model changes when the last worker has it
        ends, steps = ends[is_worker].max(axis=0, keepdims=True), steps[is_worker][:1]
        changes, counts, gradients = ends[:, 1:], steps[0], int(is_worker.sum())
        following = ends[:, steps[0, before] + 1]
    else:
        changes = ends[is_worker, 1:]
        counts = steps[is_worker].sum(axis=0)
        gradients = 1
        following = ends[holders, steps[holders, before] + 1]
    earliest = float(np.nanmin(following, initial=latest))
    low, high = int(counts[before]), int(counts[after])
    if not interpolate:
        return _Crossing(latest, latest - earliest, float(high * gradients))
    fraction = 1.0
    if first and np.isfinite(margins[first - 1 : first + 1]).all():
        fraction = float(margins[first - 1] / (margins[first - 1] - margins[first]))
    count = math.ceil(low + fraction * (high - low))
    seconds = latest
    if count > low:
        seconds = float(np.partition(changes, count - 1, axis=None)[count - 1])
    seconds = min(max(seconds, earliest), latest)
    return _Crossing(seconds, latest - earliest, float(count * gradients))
