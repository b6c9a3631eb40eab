"""The figure that opens a report: each algorithm's time to target, split by cause."""

import textwrap
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from matplotlib.axes import Axes
from matplotlib.collections import PolyCollection
from matplotlib.figure import Figure
from matplotlib.patches import Patch

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.estimate import RowTime
from dsgd_bench.analysis.decision.result import Basis, Result
from dsgd_bench.analysis.metrics.goodput import GOODPUT
from dsgd_bench.analysis.metrics.run_record import SPANS, span_fractions
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.report.answer import main_table, result_lines, table
from dsgd_bench.report.answer.grid import REACHED, Column, describe_outcome
from dsgd_bench.report.answer.names import name_baseline
from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.figures import style
from dsgd_bench.report.figures.drawing import add_legend

NAME = "why"

PARTS = {
    "baseline_compute": (
        "gradients that {} also needs",
        style.CATEGORY_COLORS["compute"],
    ),
    "extra_samples": ("gradients on extra samples", "#7fa6e0"),
    "injected": ("injected delay", style.CATEGORY_COLORS["injected"]),
    "waiting": ("waiting", style.CATEGORY_COLORS["waiting"]),
    "transfer": ("transfer", style.CATEGORY_COLORS["transfer"]),
    "rest": ("the rest", style.CATEGORY_COLORS["other"]),
}
"""The label and the color of each part of a bar."""

MAX_PANELS, PANELS_PER_ROW = 12, 3
PANEL_INCHES, LABEL_INCHES, BAR_INCHES, MARGIN_INCHES = 3.0, 1.4, 0.24, 1.2
PHONE_INCHES = 3.95
LABEL_CHARACTERS, TITLE_CHARACTERS = 20, 36

MAX_AXIS_RATIO = 2.0
"""Length of an axis over the longer of the two compared times; longer bars are cut."""

SCALED_ALPHA = 0.45

CAPTION = (
    "Time to target, split by cause, as the mean over the workers; a dropped rank"
    " counts as waiting. The line marks the baseline. Where the result comes from other"
    " seeds, so do the bars, and a pale bar keeps its measured ratio to the best rival."
)


class Bar(NamedTuple):
    """A row of one condition; without a `time`, it has no `parts` in seconds."""

    name: str
    config: ConfigSummary | None
    time: RowTime | None
    parts: dict[str, float]


class Panel(NamedTuple):
    """A condition and its bars."""

    column: Column
    bars: list[Bar]


def list_panels(columns: Sequence[Column]) -> list[Panel]:
    """Return a panel for each line of the answer that has a time to target."""
    shown = main_table.select_columns(columns)
    rows = main_table.select_rows(shown)
    rows = {x: own for x, own in rows.items() if not x.startswith(main_table.PLAIN)}
    baseline_name, panels = name_baseline(shown), []
    for index, column in enumerate(shown):
        result, bars = column.verdict.result, []
        for name, configs in rows.items():
            if any(config and config.is_control for config in configs):
                continue
            forms = [time for time in result.times if time.config.name == name]
            if name.startswith(baseline_name):
                forms = [
                    time for time in result.times if time.config.trial.is_all_reduce
                ]
            if time := min(forms, key=lambda form: form.seconds, default=None):
                bars.append(Bar(name, time.config, time, split_time(time, result)))
            else:
                bars.append(Bar(name, configs[index], None, {}))
        if column.trial.target and result.times:
            panels.append(Panel(column, bars))
    return panels


def split_time(time: RowTime, result: Result) -> dict[str, float]:
    """Return the seconds of each of `PARTS`, by the shares of the row's own runs."""
    group, spans = time.config.group, dict.fromkeys(SPANS, 0.0)
    for run in group.runs:
        for span, spent in (run.times.seconds_to_target or run.times.seconds).items():
            spans[span] += spent
        if run.reached and run.target.rule == "all-reduce":
            spans["transfer"] += run.trial.workers * (run.target.all_reduce or 0.0)
    working = time.seconds * group.goodput_shares.get(GOODPUT, 1.0)
    fractions = span_fractions(spans)
    seconds = {span: working * fractions.get(span, 0.0) for span in SPANS}

    baseline = _find_time(result, result.baseline) or time
    needed = min(1.0, baseline.epochs / time.epochs) if time.epochs else 1.0
    parts = {
        "baseline_compute": needed * seconds["compute"],
        "extra_samples": (1 - needed) * seconds["compute"],
        "injected": seconds["injected"],
        "waiting": seconds["waiting"],
        "transfer": seconds["transfer"] + seconds["group"],
    }
    return parts | {"rest": max(0.0, time.seconds - sum(parts.values()))}


def _find_time(result: Result, config: ConfigSummary | None) -> RowTime | None:
    return next((time for time in result.times if time.config is config), None)


def draw(panels: Sequence[Panel], per_row: int = PANELS_PER_ROW) -> Figure:
    """Draw the panels in rows, with the names of the bars at the left."""
    panels = panels[:MAX_PANELS]
    rows = -(-len(panels) // per_row)
    columns = -(-len(panels) // rows)
    names = [textwrap.fill(bar.name, LABEL_CHARACTERS) for bar in panels[0].bars]
    lines = max(name.count("\n") + 1 for name in names)
    height = rows * (MARGIN_INCHES + BAR_INCHES * len(names) * (1 + lines) / 2)
    width = LABEL_INCHES + PANEL_INCHES * max(columns, 1.8)
    if per_row == 1:
        width = PHONE_INCHES
    figure = Figure(figsize=(width, height + 0.45), layout="constrained")
    grid = figure.subplots(rows, columns, squeeze=False, sharey=True)
    has_sizes = len({panel.column.size for panel in panels}) > 1
    for axes, panel in zip(grid.flat, panels, strict=False):
        _plot_bars(axes, panel)
        _add_titles(axes, panel.column, has_sizes=has_sizes)
    for axes in grid.flat[len(panels) :]:
        axes.remove()
    grid[0, 0].set_yticks(range(len(names)), names)
    grid[0, 0].set_ylim(len(names) - 0.45, -0.55)

    bars = [bar for panel in panels for bar in panel.bars]
    has_all_reduce = any(x.column.verdict.result.is_over_all_reduce for x in panels)
    baseline = "all-reduce" if has_all_reduce else "the runner-up"
    handles = [
        Patch(color=color, label=label.format(baseline))
        for part, (label, color) in PARTS.items()
        if any(bar.time and bar.parts[part] > 1e-6 * bar.time.seconds for bar in bars)
    ]
    if any(bar.time and bar.time.is_scaled for bar in bars):
        handles.append(
            Patch(fill=False, linewidth=0, label="pale: scaled from the runs")
        )
    add_legend(figure, handles)
    return figure


def _plot_bars(axes: Axes, panel: Panel) -> None:
    result = panel.column.verdict.result
    unit, unit_seconds = table.choose_unit([panel.column])
    compared = (
        _find_time(result, x) for x in (result.rival, result.baseline, result.leader)
    )
    longest = max(bar.time.seconds for bar in panel.bars if bar.time)
    reference = max((time.seconds for time in compared if time), default=longest)
    limit = min(1.22 * longest, MAX_AXIS_RATIO * reference) / unit_seconds
    baseline = _find_time(result, result.baseline)
    line = baseline.seconds / unit_seconds if baseline else 0.0

    boxes, colors = [], []
    for y, bar in enumerate(panel.bars):
        if bar.time is None:
            outcome = describe_outcome(bar.config) if bar.config else table.NOT_RUN
            text = "not compared" if outcome == REACHED else outcome
            axes.text(0.02 * limit, y, text, va="center", style="italic", size=9)
            continue
        left = 0.0
        for part, seconds in bar.parts.items():
            right = left + seconds / unit_seconds
            boxes.append(
                [(left, y - 0.4), (right, y - 0.4), (right, y + 0.4), (left, y + 0.4)]
            )
            colors.append((PARTS[part][1], SCALED_ALPHA if bar.time.is_scaled else 1.0))
            left = right
        text, x = table.format_time(left), left
        if left > limit:
            largest = max(bar.parts, key=bar.parts.__getitem__).replace("_", " ")
            text = f"mostly {largest}: {text} \N{RIGHTWARDS ARROW}"
        elif 0 < line - left < 0.135 * limit:
            x = line
        is_cut = x > 0.83 * limit
        axes.text(
            0.99 * limit if is_cut else x + 0.015 * limit,
            y,
            text,
            ha="right" if is_cut else "left",
            va="center",
            size=9,
            weight="bold" if bar.config is result.leader else "normal",
            bbox={"facecolor": style.BACKGROUND, "linewidth": 0, "pad": 0.6},
        )
    axes.add_collection(PolyCollection(boxes, facecolors=colors, linewidths=0))
    if line:
        axes.axvline(line, color=style.TEXT_COLOR, linewidth=0.8)
    basis = f"{result.seeds} {result.basis.value}" if result.seeds > 1 else ""
    if result.basis is Basis.NEW_SEEDS:
        basis = "all seeds"
    label = f"{table.UNIT_NAMES.get(unit, unit)} to target"
    axes.set_xlabel(f"{label} ({basis})" if basis else label, size=9)
    axes.set_xlim(0, limit)
    axes.locator_params(axis="x", nbins=5)
    axes.tick_params(axis="y", length=0)
    axes.grid(visible=False)


def _add_titles(axes: Axes, column: Column, *, has_sizes: bool) -> None:
    """Write the condition above its result."""
    size, result = pluralize(column.size, column.unit), column.verdict.result
    place = ", ".join(filter(None, (column.phrase, size if has_sizes else ""))) or size
    text = textwrap.fill(result_lines.summarize_result(result), TITLE_CHARACTERS)
    axes.annotate(
        text,
        (0, 1),
        (0, 4),
        xycoords="axes fraction",
        textcoords="offset points",
        va="bottom",
        size=9.5,
    )
    pad = 8 + 12 * len(text.split("\n"))
    axes.set_title(textwrap.fill(place, TITLE_CHARACTERS - 6), pad=pad)


def records(panels: Sequence[Panel]) -> Iterator[Record]:
    """Yield the time and the parts of each bar."""
    for column, bars in panels:
        result = column.verdict.result
        for name, config, time, parts in bars:
            yield {
                FieldHeading("condition"): column.phrase,
                FieldHeading("ranks"): column.trial.ranks,
                FieldHeading("name"): name,
                FieldHeading("algorithm"): config and config.algorithm,
                FieldHeading("trial_id"): config and config.trial.id,
                FieldHeading("is_winner"): bool(time and config is result.winner),
                FieldHeading("basis"): result.basis.value,
                FieldHeading("is_scaled"): time and time.is_scaled,
                FieldHeading("time", "s"): time and time.seconds,
                **{FieldHeading(part, "s"): parts.get(part) for part in PARTS},
            }
