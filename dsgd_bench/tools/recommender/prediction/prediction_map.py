"""The map of predicted winners over two conditions."""

import itertools
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from dsgd_bench.analysis.comparison import REFERENCE
from dsgd_bench.analysis.decision.winner_map import Coordinates, WinnerCell, WinnerMap
from dsgd_bench.study.progress import show_task_progress
from dsgd_bench.tools.recommender import condition_studies, conditions
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.prediction.predictor import Forecast, Predictor

AXIS_KEYS = {
    "latency": "network.inter_node.latency",
    "bandwidth": "network.inter_node.bandwidth",
    "slow": "slowdown.factor",
    "ranks": "ranks",
    "bytes": "network.wire_bytes",
    "gradient_time": "compute.seconds",
}
"""The study key under which a map shows each condition."""

NOTE = (
    "The recommended algorithm for a long run, and its speedup vs. the best plain "
    f"PyTorch. {REFERENCE} means that no other is shown to be faster. For the nodes, "
    "settings and interval of one cell, omit --map."
)


@dataclass(frozen=True, kw_only=True)
class PredictedCell(WinnerCell):
    """A cell that has a forecast in place of runs."""

    forecast: Forecast

    @property
    def winner(self) -> str:
        """The recommended algorithm."""
        return self.forecast.answer

    @property
    def speedup(self) -> float | None:
        """The winner's predicted speedup."""
        return self.forecast.gain(self.forecast.recommended)

    @property
    def is_reference(self) -> bool:
        """Whether AllReduce-SGD is recommended."""
        return self.forecast.winner is None


def predict_map(
    given: Conditions, axes: Mapping[str, Sequence[float]]
) -> tuple[WinnerMap, Coordinates]:
    """Return the winners on a grid, and the position of the `given` conditions.

    Raises
    ------
    ConfigError
        If an axis contradicts the conditions, or a cell cannot be simulated.
    """
    values = condition_studies.map_values(given, axes)
    (x_axis, y_axis), predictor = values, Predictor(given)
    if conditions.has_estimated_gradient_time(given) and given.global_batch:
        unset: dict[str, Any] = {"gradient_time": None}  # it depends on the ranks
    else:
        unset = {}
    positions = list(itertools.product(values[x_axis], values[y_axis]))
    changes = [dict[str, Any]({x_axis: x, y_axis: y}) for x, y in positions]
    cells = [replace(given, **unset | change) for change in changes]
    forecasts = []
    with show_task_progress(len(cells), silent=False) as finished:
        for cell, (x, y) in zip(cells, positions, strict=True):
            forecasts.append(predictor.answer(cell))
            finished(f"{x_axis} {x:g}, {y_axis} {y:g}")
    grid = WinnerMap(
        (AXIS_KEYS[x_axis], AXIS_KEYS[y_axis]),
        {
            position: PredictedCell((), forecast=forecast)
            for position, forecast in zip(positions, forecasts, strict=True)
        },
    )
    x, y = (condition_studies.axis_value(given, axis) for axis in values)
    return grid, (x, y)
