"""The points of the papers' figures, from which a figure is drawn without any run."""

from collections.abc import Iterator, Mapping, Sequence
from math import isfinite
from statistics import fmean
from typing import NamedTuple

from dsgd_bench.analysis.claims.catalog import Panel, Paper
from dsgd_bench.analysis.claims.observations import Observation, select, with_changes
from dsgd_bench.analysis.claims.verdicts import RULES, estimate_mean, time_ratio
from dsgd_bench.analysis.comparison import REFERENCE
from dsgd_bench.analysis.stats.medians import Estimate


class Point(NamedTuple):
    """One point of a figure, and one row of ``points.csv``.

    Attributes
    ----------
    paper, panel, line : str
        The paper's name, the panel's title and the line's name.
    low, high : float or None
        The interval of `y`, if it has one.
    accuracy : float or None
        The final held-out accuracy in percent, on the last point of a loss curve.
    """

    paper: str
    panel: str
    line: str
    x: float
    y: float
    low: float | None = None
    high: float | None = None
    accuracy: float | None = None


def list_points(paper: Paper, observations: Sequence[Observation]) -> list[Point]:
    """Return the points of a paper's figure; each line's are in the order of x."""
    points = []
    for panel in paper.panels:
        for name, changes in panel.lines.items():
            runs = select(observations, with_changes(panel.of, changes))
            if panel.y == "loss":
                values = _loss_values(panel, runs)
            elif panel.y == "gradients":
                values = _gradient_values(panel, runs)
            elif panel.x == "speedup":
                values = _speedup_values(runs, observations)
            else:
                values = _sweep_values(panel, runs, observations)
            for value in sorted(values, key=lambda value: value["x"]):
                if isfinite(value["y"]):
                    points.append(Point(paper.name, panel.title, name, **value))
    return points


def parse_point(row: Mapping[str, str]) -> Point:
    """Return the point of a row of ``points.csv``."""
    numbers = {name: float(row[name]) for name in Point._fields[3:] if row[name]}
    return Point(row["paper"], row["panel"], row["line"], **numbers)


def _loss_values(panel: Panel, runs: list[Observation]) -> Iterator[dict[str, float]]:
    for run in runs:
        parts = len(run.losses)
        for part, loss in enumerate(run.losses):
            if panel.x == "time":
                value = {"x": run.loss_seconds[part], "y": loss}
            else:
                value = {"x": (run.steps or 0) * (part + 0.5) / parts, "y": loss}
            if part == parts - 1 and run.accuracy:
                value["accuracy"] = fmean(run.accuracy.values())
            yield value


def _gradient_values(
    panel: Panel, observations: list[Observation]
) -> Iterator[dict[str, float]]:
    """Yield a point per target, or the largest target's point against a staleness."""
    for observation in observations:
        runs = list(observation.convergence.values())
        means = {t: fmean(run.gradients[t] for run in runs) for t in runs[0].gradients}
        if panel.x == "target":
            for target, count in means.items():
                yield {"x": target, "y": count}
        elif panel.x == "mean staleness":
            yield {"x": fmean(r.mean_staleness for r in runs), "y": means[max(means)]}
        else:
            yield {"x": fmean(r.max_staleness for r in runs), "y": means[max(means)]}


def _speedup_values(
    runs: list[Observation], observations: Sequence[Observation]
) -> Iterator[dict[str, float]]:
    """Yield the accuracy against the speedup; all-reduce trains on one network only."""
    for run in runs:
        labels = {name: run.labels[name] for name in ("study", "workers")}
        baselines = select(observations, labels | {"algorithm": REFERENCE})
        timed = select(baselines, {"network": run.labels["network"]})[0]
        trained = next((other for other in baselines if other.accuracy), timed)
        speedup = RULES["speedup"].measure(run, timed)
        gain = RULES["accuracy"].measure(run, trained)
        if speedup and gain:
            yield _with_interval(speedup.value, gain)


def _sweep_values(
    panel: Panel, runs: list[Observation], observations: Sequence[Observation]
) -> Iterator[dict[str, float]]:
    runs = sorted(runs, key=lambda run: float(run.labels[panel.x]))
    for run in runs:
        if panel.y == "slowdown":
            height = time_ratio(run, runs[0])
        elif panel.y == "gain":
            baseline = panel.of | {"algorithm": REFERENCE, panel.x: run.labels[panel.x]}
            height = RULES["accuracy"].measure(run, select(observations, baseline)[0])
        else:
            height = estimate_mean(list(run.epoch.values()))
        if height:
            yield _with_interval(float(run.labels[panel.x]), height)


def _with_interval(x: float, height: Estimate) -> dict[str, float]:
    return {"x": x, "y": height.value, "low": height.low, "high": height.high}
