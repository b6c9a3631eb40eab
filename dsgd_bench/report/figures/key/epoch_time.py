"""Key figure of the time to target against the straggler's factor.

If no run has one, it shows the time per epoch. Gray lines then give the time of an
epoch's gradients if all workers wait for a constant straggler, and if none does.
"""

import re
from collections.abc import Hashable, Iterator, Sequence
from operator import attrgetter

import numpy as np
from matplotlib.axes import Axes

from dsgd_bench.analysis.metrics.straggler import predicted_slowdown
from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.export.records import estimate_fields
from dsgd_bench.report.figures.key import cells as grid
from dsgd_bench.report.figures.key.cells import Cell, Cells, slowdown_factor
from dsgd_bench.report.figures.key.panels import (
    GUIDE_STYLE,
    KeyFigure,
    Panels,
    describe_bars,
    plot_estimates,
)
from dsgd_bench.report.figures.node_scaling import time_to_target


def choose_panels(cells: Cells) -> Panels:
    """Return the series with the most factors: constant ones on the largest size."""
    slowed = [cell for cell in cells if slowdown_factor(cell) > 1.0]
    candidates = []
    for series in grid.group_cells(slowed, _describe_all_but_factor).values():
        rows = {(cell.name, cell.size, cell.settings) for cell in series}
        for cell in cells:
            if cell.is_undisturbed and (cell.name, cell.size, cell.settings) in rows:
                series.append(cell)
        if _count_factors(series) > 1:
            candidates.append(sorted(series, key=slowdown_factor))

    def preference(series: Cells) -> tuple[int, bool, int]:
        is_constant = series[-1].trial.slow_factor is not None
        return _count_factors(series), is_constant, series[-1].size

    return [max(candidates, key=preference)] if candidates else []


def _describe_all_but_factor(cell: Cell) -> Hashable:
    return cell.size, cell.settings, cell.describe_disturbance(("slowdown.factor",))


def _count_factors(series: Cells) -> int:
    timed = [cell for cell in series if cell.config.group.time_per_epoch]
    return len(set(map(slowdown_factor, timed)))


def plot(all_axes: Sequence[Axes], panels: Panels, cells: Cells) -> None:
    """Draw the time of each algorithm, over any predicted ones."""
    (axes,), (panel,) = all_axes, panels
    factors = np.geomspace(1.0, slowdown_factor(panel[-1]), 40)
    if predicted := _predict_seconds(panel, factors):
        waiting, ideal = predicted
        axes.plot(factors, waiting, "--", label="if all wait", **GUIDE_STYLE)
        axes.plot(factors, ideal, label="ideal", **GUIDE_STYLE)
    read = time_to_target if _has_reached(panel) else attrgetter("group.time_per_epoch")
    plot_estimates(axes, panel, cells, slowdown_factor, lambda cell: read(cell.config))
    axes.set(xlabel="slowdown factor", ylabel=f"{_name_time(panel)} [s]")
    axes.set_title(_name_series(panel[-1]))


def _has_reached(panel: Cells) -> bool:
    return any(cell.trial.target and time_to_target(cell.config) for cell in panel)


def _name_time(panel: Cells) -> str:
    return "time to target" if _has_reached(panel) else "time per epoch"


def _name_series(cell: Cell) -> str:
    """Return the size and the condition without its factor: "one rank slower"."""
    slowdown = re.sub(r"[\d.e+]+(x| times) ", "", cell.slowdown)
    return ", ".join(filter(None, (cell.size_label, cell.settings, slowdown)))


def _predict_seconds(panel: Cells, factors: np.ndarray) -> list[list[float]]:
    """Return the times if all workers wait for a constant straggler, and if none do."""
    first, trial = panel[0], panel[-1].trial
    # An ideal epoch consists only of the gradients.
    computing = [
        time.value * (cell.config.group.shares.get("compute") or 1.0)
        for cell in panel
        if cell.is_undisturbed and (time := cell.config.group.time_per_epoch)
    ]
    if _has_reached(panel) or not computing or trial.slow_factor is None:
        return []
    workers = first.trial.workers
    slow = max(cell.trial.slow_ranks for cell in panel if cell.name == first.name)
    return [
        [
            min(computing)
            * predicted_slowdown(workers, slow, factor, synchronous=waits)
            for factor in factors
        ]
        for waits in (True, False)
    ]


def describe(panels: Panels, _cells: Cells) -> str:
    """Return the caption."""
    text = f"{_name_time(panels[0]).capitalize()} against the factor of the slowdown."
    if _predict_seconds(panels[0], np.ones(1)):
        text += " Gray lines count only gradients; ideally, no worker waits."
    return text + describe_bars(panels)


def records(cells: Cells) -> Iterator[Record]:
    """Yield the factor and the times of each cell."""
    for cell in cells:
        yield {
            **cell.identify(),
            FieldHeading("factor", "1"): slowdown_factor(cell),
            **estimate_fields("time_per_epoch", "s", cell.config.group.time_per_epoch),
            FieldHeading("model_slowdown", "1"): cell.config.predicted_slowdown,
            **estimate_fields(
                "sustained_time_to_target", "s", time_to_target(cell.config)
            ),
        }


FIGURE = KeyFigure("straggler", "Straggler", choose_panels, plot, describe, records)
