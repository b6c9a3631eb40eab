"""Figure of parameter server saturation: throughput versus number of workers."""

from collections.abc import Sequence
from itertools import groupby
from typing import Any

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D

from dsgd_bench.analysis.metrics.servers import (
    ServerLoad,
    median_loads,
    saturation_point,
)
from dsgd_bench.report.figures import style as looks
from dsgd_bench.report.figures.drawing import Kind, legend
from dsgd_bench.report.study import Study
from dsgd_bench.report.tables import servers

CAPTION = (
    "throughput, server idle time and server traffic against the number of workers; a"
    " ring marks the knee, where the servers saturate."
)

Lines = dict[str, list[ServerLoad]]
"""Server loads keyed by legend label, which names the algorithm and server count."""


def has_data(loads: Sequence[ServerLoad]) -> bool:
    """Return whether the loads cover more than one worker count."""
    return len({load.workers for load in loads}) > 1


def servers_against_workers(loads: Sequence[ServerLoad]) -> Figure:
    """Draw throughput, server idle time and traffic per algorithm and server count."""
    lines = _lines(loads)
    style = looks.series(list(lines))
    figure = Figure(figsize=(11.6, 4.2), layout="constrained")
    rates, idle, flows = figure.subplots(1, 3)
    for name, line in lines.items():
        color, marker, _ = style[name]
        workers = [point.workers for point in line]
        drawn = {"color": color, "marker": marker, "markersize": 6}
        rates.plot(workers, [point.rate for point in line], **drawn)
        _mark_knee(rates, line, color)
        idle.plot(workers, [100 * point.waiting for point in line], **drawn)
        flows.plot(workers, [point.bytes_in / 1e6 for point in line], **drawn)
        sent = [point.bytes_out / 1e6 for point in line]
        flows.plot(workers, sent, "o", markersize=11, fillstyle="none", color=color)
    _ideal(rates, lines)
    rates.set(title="Total throughput", ylabel="gradients per second [1/s]")
    idle.set(title="Server idle time", ylabel="time spent waiting [%]")
    idle.set_ylim(-3, 103)
    flows.set(title="Per server: received, sent (rings)", ylabel="traffic [MB/s]")
    most = max(load.workers for load in loads)
    for axes in (rates, idle, flows):
        axes.set(xlabel="workers", xlim=(0, 1.06 * most))
    for axes in (rates, flows):
        axes.set_ylim(bottom=0)
    legend(figure, _legend(style))
    return figure


def _lines(loads: Sequence[ServerLoad]) -> Lines:
    """Group the loads into curves by legend label, fewest servers first."""
    return {
        f"{algorithm}, {servers} server{'s' * (servers > 1)}": list(line)
        for (algorithm, servers), line in groupby(
            median_loads(loads), lambda point: (point.algorithm, point.servers)
        )
    }


def _ideal(axes: Axes, lines: Lines) -> None:
    """Draw the ideal throughput without waiting, and limit the y axis to the data."""
    every = [point for line in lines.values() for point in line]
    pace = max(point.unhindered / point.workers for point in every)
    most = max(point.workers for point in every)
    ink = mpl.rcParams["text.color"]
    axes.plot((0, most), (0, pace * most), color=ink, linestyle="--", linewidth=1)
    axes.set_ylim(top=min(pace * most, 1.3 * max(point.rate for point in every)))


def _mark_knee(axes: Axes, line: Sequence[ServerLoad], color: str) -> None:
    """Mark and label the knee, where ideal throughput equals the measured maximum."""
    found = saturation_point(line)
    if found is None:
        return
    height = max(point.rate for point in line)
    axes.plot(found, height, "o", markersize=11, fillstyle="none", color=color)
    lift = -10 if line[0].servers == 1 else 5  # separate the labels of nearby knees
    axes.annotate(
        f"{found:.1f}",
        (found, height),
        xytext=(-9, lift),
        textcoords="offset points",
        ha="right",
        color=color,
    )


def _legend(style: looks.Series) -> list[Line2D]:
    ink = mpl.rcParams["text.color"]
    handles = [
        Line2D([], [], color=color, marker=marker, label=name)
        for name, (color, marker, _) in style.items()
    ]
    ring: dict[str, Any] = {"marker": "o", "markersize": 11, "fillstyle": "none"}
    return [
        *handles,
        Line2D([], [], color=ink, linestyle="--", label="ideal: no waiting"),
        Line2D([], [], color=ink, linestyle="", label="knee (saturation)", **ring),
    ]


def _loads(study: Study) -> Sequence[ServerLoad]:
    return study.loads


FIGURE = Kind(
    "servers", CAPTION, servers_against_workers, servers.records, _loads, has_data
)
