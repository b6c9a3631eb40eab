"""Figures of the benchmark's largest job: sorted hours, and hours by global batch."""

from functools import partial
from typing import Any, cast

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from dsgd_bench.analysis.stats.medians import Interval
from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.figures import style
from dsgd_bench.report.figures.drawing import (
    FigureKind,
    create_panels,
    label_log_panels,
)
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables.numbers import choose_time_unit
from dsgd_bench.tools.standard.advice.ranking import Standing
from dsgd_bench.tools.standard.report import places
from dsgd_bench.tools.standard.report.hours import HoursReport
from dsgd_bench.tools.standard.report.names import name_row
from dsgd_bench.tools.standard.report.table import format_amount

MAX_LINE_RATIO = 1.5
"""Multiple of the longest bar at which a range is cut, to keep the bars legible."""


def select_standings(study: HoursReport) -> dict[str, Standing]:
    """Return the standings of the size on which the answer opens, by panel title."""
    return {
        places.title_situation(situation, study.grid.sizes): standing
        for situation, standing in study.standings.items()
        if standing.ranked and situation.size == study.main_standing.situation.size
    }


def choose_time_axis(study: HoursReport) -> tuple[str, float]:
    """Return the label of an axis of times, and its factor on `scale_cost`."""
    if study.is_relative:
        return f"predicted time relative to {name_row(study.reference)}", 1.0
    standings = select_standings(study).values()
    hours = min(standing.ranked[0].cost.value for standing in standings)
    unit, seconds = choose_time_unit(hours * study.seconds_per_cost)
    return f"predicted time [{unit}]", study.seconds_per_cost / seconds


def plot_hours(study: HoursReport, columns: int = 3) -> Figure:
    """Draw one panel per condition, with one bar per row and the fastest on top."""
    standings, styles = select_standings(study), style.assign_styles(study.grid.rows)
    figure, panels = create_panels(list(standings), columns)
    axis_label, scale = choose_time_axis(study)
    for axes, standing in zip(panels, standings.values(), strict=True):
        # One node alone would dwarf the bars of a large job.
        *entries, last = standing.ranked
        entries += [] if last.is_alone else [last]
        costs = [study.scale_cost(entry, standing.situation) for entry in entries]
        costs = [Interval(*(scale * end for end in cost)) for cost in costs]
        limit = MAX_LINE_RATIO * max((cost.value for cost in costs), default=0)
        for index, entry in enumerate(entries):
            value, low, high = costs[index]
            label = format_amount(value)
            if high > limit:
                label, high = f"{label}\n(to {format_amount(high)})", limit
            bars = axes.barh(
                index,
                value,
                xerr=[[max(value - low, 0)], [max(high - value, 0)]],
                color=styles.get(entry.row, style.CONTROL_STYLE).color,
                ecolor=mpl.rcParams["text.color"],
                edgecolor=style.BACKGROUND,
            )
            axes.bar_label(bars, [label], padding=3)
        labels = [name_row(entry.row) for entry in entries]
        if present := study.advice.present_runs.get(standing.situation):
            value = scale * study.scale_cost(present, standing.situation).value
            _draw_present_run(axes, len(labels), value, limit)
            labels.append("your DDP")
        axes.set_yticks(range(len(labels)), labels)
        axes.invert_yaxis()
        is_cut = any(cost.high > limit for cost in costs)
        axes.set(xlabel=axis_label, xmargin=0.4 if is_cut else 0.2)
        axes.grid(axis="y", visible=False)
    return figure


def _draw_present_run(axes: Axes, position: int, value: float, limit: float) -> None:
    """Draw the user's run as a hatched bar, which is cut at `limit`."""
    color = style.CONTROL_STYLE.color
    bars = axes.barh(position, min(value, limit), fill=False, hatch="//", ec=color)
    remark = "\n(cut)" if value > limit else ""
    axes.bar_label(bars, [format_amount(value) + remark], padding=3)


def plot_batches(study: HoursReport, columns: int = 3) -> Figure:
    """Draw one panel per condition, with one curve per row and a marker at its best."""
    standings, styles = select_standings(study), style.assign_styles(study.grid.rows)
    figure, panels = create_panels(list(standings), columns, sharey=True)
    axis_label, scale = choose_time_axis(study)
    for axes, standing in zip(panels, standings.values(), strict=True):
        unit = study.find_unit_cost(standing.situation) / scale
        # The leader is drawn last, so that an equal curve does not hide it.
        for entry in reversed(
            [entry for entry in standing.ranked if not entry.is_alone]
        ):
            color, marker, dash = styles[entry.row]
            curve = study.advice.curve(standing.situation, entry.row)
            plot = partial(axes.plot, color=color, ls=dash)
            plot([batch for batch, _ in curve], [hours / unit for _, hours in curve])
            plot(
                entry.global_batch,
                entry.cost.value / unit,
                marker=marker,
                label=name_row(entry.row),
            )
    batch_unit = "tokens" if study.advice.target.tokens_per_sample == 1 else "samples"
    label_log_panels(figure, f"global batch [{batch_unit}]", axis_label)
    return figure


def list_hours(study: HoursReport) -> list[Record]:
    """Return the time of each ranked row at every size, with its interval."""
    return [
        {
            FieldHeading("condition"): situation.condition,
            FieldHeading("nodes"): situation.size.nodes,
            FieldHeading("ranks"): situation.size.ranks,
            FieldHeading("row"): entry.row,
            FieldHeading("form"): entry.form.name,
            **_name_times(study, *study.scale_cost(entry, situation)),
            FieldHeading("accumulation"): entry.accumulation,
            FieldHeading("derived"): entry.is_derived,
        }
        for situation, standing in study.standings.items()
        for entry in standing.ranked
    ]


def list_batches(study: HoursReport) -> list[Record]:
    """Return the points of the curves."""
    return [
        {
            FieldHeading("panel"): title,
            FieldHeading("row"): row,
            FieldHeading("global_batch"): batch,
            **_name_times(study, hours / study.find_unit_cost(standing.situation)),
        }
        for title, standing in select_standings(study).items()
        for row in (entry.row for entry in standing.ranked if not entry.is_alone)
        for batch, hours in study.advice.curve(standing.situation, row)
    ]


def _name_times(study: HoursReport, *values: float) -> dict[FieldHeading, Any]:
    name, unit = (
        ("relative_time", "1") if study.is_relative else ("hours_to_target", "h")
    )
    headings = (FieldHeading(name + end, unit) for end in ("", "_low", "_high"))
    return dict(zip(headings, values, strict=False))


def _select_study(study: StudyReport) -> StudyReport | None:
    return study if select_standings(cast(HoursReport, study)) else None


FIGURE: FigureKind[StudyReport] = FigureKind(
    "hours",
    "predicted time to the target, with each algorithm at its best global batch;"
    " shorter is better. Lines show the uncertainty of the prediction.",
    plot_hours,
    list_hours,
    _select_study,
    draw_for_phone=partial(plot_hours, columns=1),
)

BATCH_FIGURE: FigureKind[StudyReport] = FigureKind(
    "batch",
    "predicted time against the global batch. Small batches pay for communication, and"
    " large ones need more samples. Markers show the best batch.",
    plot_batches,
    list_batches,
    _select_study,
    draw_for_phone=partial(plot_batches, columns=1),
)
