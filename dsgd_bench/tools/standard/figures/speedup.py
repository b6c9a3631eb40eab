"""Figures of the benchmark's sweeps: the predicted speedup over all-reduce."""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import NamedTuple, cast

from matplotlib.figure import Figure

from dsgd_bench.algorithms import BASELINE
from dsgd_bench.report.conditions import find_size_unit, name_size
from dsgd_bench.report.export.fields import FieldHeading
from dsgd_bench.report.figures import drawing, style
from dsgd_bench.report.figures.drawing import FigureKind, Subject
from dsgd_bench.report.study import StudyReport
from dsgd_bench.tools.standard.advice import rows
from dsgd_bench.tools.standard.advice.ranking import Standing
from dsgd_bench.tools.standard.figures.hours import select_standings
from dsgd_bench.tools.standard.report import places
from dsgd_bench.tools.standard.report.hours import HoursReport
from dsgd_bench.tools.standard.report.names import name_row

CAPTION = (
    "predicted speedup over all-reduce, with every algorithm in its best form and"
    " accumulation; higher is better. Vertical lines are the uncertainty of the"
    " prediction. Markers are shifted sideways so that they do not overlap."
)

SHIFT_FRACTION = 0.018
"""Distance between the markers of one value, as a fraction of the axis."""

Position = tuple[str, str, float | str, Standing]
"""The panel, the swept quantity and its value, under which a standing is drawn."""


class SpeedupPoint(NamedTuple):
    """A row's speedup at one value of a sweep."""

    panel: str
    swept: str
    value: float | str
    row: str
    speedup: float
    speedup_low: float
    speedup_high: float


def plot_speedups(points: Sequence[SpeedupPoint], columns: int = 3) -> Figure:
    """Draw one line per row in each panel, all on one scale."""
    titles = list(dict.fromkeys(point.panel for point in points))
    figure, panels = drawing.create_panels(titles, columns, sharey=True)
    styles = style.assign_styles([point.row for point in points])
    values = dict.fromkeys(point.value for point in points)
    ticks = {x: 2.0**i if isinstance(x, str) else x for i, x in enumerate(values)}
    step = (max(ticks.values()) / min(ticks.values())) ** SHIFT_FRACTION
    for axes, title in zip(panels, titles, strict=True):
        axes.axhline(1.0, color=styles[BASELINE].color, label=name_row(BASELINE))
        for index, row in enumerate(row for row in styles if row != BASELINE):
            color, marker, dash = styles[row]
            shift = step ** (index + 1 - len(styles) / 2)
            own = (p for p in points if (p.panel, p.row) == (title, row))
            if line := sorted((shift * ticks[p.value], *p[-3:]) for p in own):
                x, y, low, high = zip(*line, strict=True)
                axes.plot(
                    x, y, color=color, marker=marker, ms=5, ls=dash, label=name_row(row)
                )
                axes.vlines(x, low, high, color=color, lw=1, alpha=0.5)
    drawing.label_log_panels(
        figure, points[0].swept, "predicted speedup over all-reduce"
    )
    shown = list(ticks)[:: -(-len(ticks) // 7)]
    for axes in panels:
        labels = [x if isinstance(x, str) else f"{x:g}" for x in shown]
        axes.set_xticks([ticks[value] for value in shown], labels)
    return figure


def _sweep_sizes(study: StudyReport) -> Iterator[Position]:
    answer = cast(HoursReport, study)
    sizes = answer.grid.sizes
    unit = find_size_unit(sizes)
    for (condition, size), standing in answer.standings.items():
        value = places.count_units(size, sizes) if unit else name_size(size, sizes)
        yield places.title_condition(condition), f"{unit or 'size'}s", value, standing


def _sweep_slowdowns(study: StudyReport) -> Iterator[Position]:
    answer = cast(HoursReport, study)
    for (condition, size), standing in answer.standings.items():
        family, factor = rows.split_condition(condition)
        name = places.label_condition(family)
        if factor:
            title = f"{name_size(size, answer.grid.sizes)}, {name}"
            yield title, "slowdown factor", factor, standing


def _sweep_settings(studies: Sequence[StudyReport]) -> Iterator[Position]:
    answers = [x for x in studies if isinstance(x, HoursReport) and x.swept]
    has_several_sweeps = len(set(map(_name_sweep, answers))) > 1
    for study in answers:
        first, *others = study.swept
        value = first.label  # "gradient time 200 ms", "124M parameters" or a name
        if found := re.search(r"(?<!\S)\d.*", value):
            value = found[0].removesuffix(" parameters")
        name = first.label.removesuffix(value).removeprefix(value).strip()
        subtitles = [other.label for other in others]
        if has_several_sweeps:
            subtitles.append(_name_sweep(study))
        for title, standing in select_standings(study).items():
            yield "\n".join([title, *subtitles]), name, value, standing


def _name_sweep(study: HoursReport) -> str:
    """Return the name of an answer without its swept values."""
    values = ", ".join(value.label for value in study.swept)
    return study.name.replace(f", {values}", "")


def _list_points(positions: Iterable[Position]) -> list[SpeedupPoint]:
    """Return the points of the panels in which all-reduce has rivals at two values."""
    points = []
    for panel, swept, value, standing in positions:
        costs = {
            entry.row: entry.cost for entry in standing.ranked if not entry.is_alone
        }
        if BASELINE in costs and len(costs) > 1:
            for row, cost in costs.items():
                speedup, high, low = (costs[BASELINE].value / x for x in cost)
                points.append(
                    SpeedupPoint(panel, swept, value, row, speedup, low, high)
                )
    panels = [point.panel for point in points if point.row == BASELINE]
    return [point for point in points if panels.count(point.panel) > 1]


def _define_figure(
    name: str, sweep: Callable[[Subject], Iterable[Position]]
) -> FigureKind[Subject]:
    headings = [FieldHeading(field) for field in SpeedupPoint._fields]
    return FigureKind(
        name,
        CAPTION,
        plot_speedups,
        lambda points: [dict(zip(headings, point, strict=True)) for point in points],
        lambda subject: _list_points(sweep(subject)),
        draw_for_phone=partial(plot_speedups, columns=1),
    )


SIZE_FIGURE = _define_figure("speedup", _sweep_sizes)
SLOWDOWN_FIGURE = _define_figure("speedup-by-slowdown", _sweep_slowdowns)
SETTING_FIGURE = _define_figure("speedup-by-setting", _sweep_settings)
