"""The figure of the causes: each algorithm's time to target, split by cause."""

from collections.abc import Iterator, Sequence
from math import inf
from typing import NamedTuple

from matplotlib.axes import Axes
from matplotlib.collections import PolyCollection
from matplotlib.figure import Figure
from matplotlib.patches import Patch

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.result import Basis
from dsgd_bench.analysis.metrics.goodput import GOODPUT
from dsgd_bench.analysis.metrics.run_record import SPANS, span_fractions
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.report.answer import main_table, result_lines, table
from dsgd_bench.report.answer.grid import Column
from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.figures import style, wrapping
from dsgd_bench.report.figures.drawing import add_legend

NAME = "why"

PARTS = {
    "baseline_compute": (
        "gradients on as many samples as {}",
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

CAPTION = (
    "The runs of the table: each time to target is split by cause, as the mean over the"
    " ranks. A dropped rank counts as waiting, and so does a rank that waits for a"
    " slower one in its group. The line marks the baseline."
)


class Bar(NamedTuple):
    """A cell of the answer's table; without a time, it has no `parts` in seconds."""

    name: str
    config: ConfigSummary | None
    seconds: float | None
    parts: dict[str, float]
    is_leader: bool


class Panel(NamedTuple):
    """A condition and its bars; the `baseline` is the bar that the line marks."""

    column: Column
    bars: list[Bar]
    baseline: Bar | None


def list_panels(columns: Sequence[Column]) -> list[Panel]:
    """Return a panel for each condition of the answer that has a time to target."""
    shown = main_table.select_columns(columns)
    rows = {}
    for name, configs in main_table.select_rows(shown).items():
        is_control = any(config and config.is_control for config in configs)
        if not (is_control or name.startswith(main_table.PLAIN)):
            rows[name] = configs

    panels = []
    for index, column in enumerate(shown):
        cells = {name: configs[index] for name, configs in rows.items()}
        panel = _build_panel(column, cells)
        if column.trial.target and any(bar.seconds for bar in panel.bars):
            panels.append(panel)
    return panels


def _build_panel(column: Column, cells: dict[str, ConfigSummary | None]) -> Panel:
    result = column.verdict.result
    configs = [config for config in cells.values() if config]
    baseline = _find_cell(result.baseline, configs)
    leader = _find_cell(result.leader, configs)
    bars, baseline_bar = [], None
    for name, config in cells.items():
        is_leader = config is not None and config is leader
        if config is None or not 0.0 < median_seconds(config) < inf:
            bars.append(Bar(name, config, None, {}, is_leader))
            continue
        parts = split_time(config, baseline or config)
        bars.append(Bar(name, config, median_seconds(config), parts, is_leader))
        if config is baseline:
            baseline_bar = bars[-1]
    return Panel(column, bars, baseline_bar)


def _find_cell(
    config: ConfigSummary | None, cells: Sequence[ConfigSummary]
) -> ConfigSummary | None:
    """Return the cell of a compared row, whose seeds may have favored another form."""
    if config is None:
        return None
    if any(cell is config for cell in cells):
        return config
    for cell in cells:
        if cell.name == config.name:
            return cell
    if config.trial.is_all_reduce:
        return next((cell for cell in cells if cell.trial.is_all_reduce), None)
    return None


def split_time(config: ConfigSummary, baseline: ConfigSummary) -> dict[str, float]:
    """Return the seconds of each of `PARTS` in a row's median time to target."""
    group, spans = config.compared, dict.fromkeys(SPANS, 0.0)
    for run in group.runs:
        for span, spent in (run.times.seconds_to_target or run.times.seconds).items():
            spans[span] += spent
        if run.reached and run.target.rule == "all-reduce":
            spans["transfer"] += run.trial.workers * (run.target.all_reduce or 0.0)
    total = median_seconds(config)
    working = total * group.goodput_shares.get(GOODPUT, 1.0)
    fractions = span_fractions(spans)
    seconds = {span: working * fractions.get(span, 0.0) for span in SPANS}

    epochs, needed = _median_epochs(config), 1.0
    if epochs and median_seconds(baseline) < inf:
        needed = min(1.0, _median_epochs(baseline) / epochs)
    parts = {
        "baseline_compute": needed * seconds["compute"],
        "extra_samples": (1 - needed) * seconds["compute"],
        "injected": seconds["injected"],
        "waiting": seconds["waiting"],
        "transfer": seconds["transfer"] + seconds["group"],
    }
    return parts | {"rest": max(0.0, total - sum(parts.values()))}


def draw(panels: Sequence[Panel], per_row: int = PANELS_PER_ROW) -> Figure:
    """Draw the panels in rows, with the names of the bars at the left."""
    panels = panels[:MAX_PANELS]
    rows = -(-len(panels) // per_row)
    columns = -(-len(panels) // rows)
    names = [wrapping.fill(bar.name, LABEL_CHARACTERS) for bar in panels[0].bars]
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
        if any(bar.seconds and bar.parts[part] > 1e-6 * bar.seconds for bar in bars)
    ]
    add_legend(figure, handles)
    return figure


def _plot_bars(axes: Axes, panel: Panel) -> None:
    unit, unit_seconds = table.choose_unit([panel.column])
    times = [bar.seconds for bar in panel.bars if bar.seconds]
    line = (panel.baseline and panel.baseline.seconds) or 0.0
    # The axis must hold the baseline and the fastest of the other rows.
    others = [x.seconds for x in panel.bars if x.seconds and x is not panel.baseline]
    reference = max(line, min(others, default=0.0))
    limit = min(1.22 * max(times), MAX_AXIS_RATIO * reference) / unit_seconds
    line /= unit_seconds

    boxes, colors = [], []
    for y, bar in enumerate(panel.bars):
        if bar.seconds is None:
            text = table.format_cell(bar.config, unit_seconds)
            axes.text(0.02 * limit, y, text, va="center", style="italic", size=9)
            continue
        left = 0.0
        for part, seconds in bar.parts.items():
            right = left + seconds / unit_seconds
            boxes.append(
                [(left, y - 0.4), (right, y - 0.4), (right, y + 0.4), (left, y + 0.4)]
            )
            colors.append(PARTS[part][1])
            left = right
        text, x = table.format_time(left), left
        if table.has_fewer_seeds(bar.config, panel.column):
            text += table.FEWER_SEEDS
        if left > limit:
            largest = max(bar.parts, key=bar.parts.__getitem__).replace("_", " ")
            text = f"{text}, mostly {largest} \N{RIGHTWARDS ARROW}"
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
            weight="bold" if bar.is_leader else "normal",
            bbox={"facecolor": style.BACKGROUND, "linewidth": 0, "pad": 0.6},
        )
    axes.add_collection(PolyCollection(boxes, facecolors=colors, linewidths=0))
    if line:
        axes.axvline(line, color=style.TEXT_COLOR, linewidth=0.8)
    runs = [len(bar.config.compared.runs) for bar in panel.bars if bar.config]
    evidence = "one run" if max(runs) == 1 else "median of the runs"
    if panel.column.verdict.result.basis is Basis.RACE and max(runs) > 1:
        evidence = "mean of the runs"
    label = f"{table.UNIT_NAMES.get(unit, unit)} to target ({evidence})"
    axes.set_xlabel(label, size=9)
    axes.set_xlim(0, limit)
    axes.locator_params(axis="x", nbins=5)
    axes.tick_params(axis="y", length=0)
    axes.grid(visible=False)


def _add_titles(axes: Axes, column: Column, *, has_sizes: bool) -> None:
    """Write the condition above its result."""
    size, result = pluralize(column.size, column.unit), column.verdict.result
    place = ", ".join(filter(None, (column.phrase, size if has_sizes else ""))) or size
    text = result_lines.summarize_result(result)
    if result.basis is Basis.SIMULATED_SEEDS:  # the bars of one run may disagree
        text = f"on {result.seeds} seeds: {text}"
    text = wrapping.fill(text, TITLE_CHARACTERS)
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
    axes.set_title(wrapping.fill(place, TITLE_CHARACTERS - 6), pad=pad)


def records(panels: Sequence[Panel]) -> Iterator[Record]:
    """Yield the time and the parts of each bar."""
    for column, bars, _ in panels:
        has_winner = column.verdict.result.winner is not None
        for name, config, seconds, parts, is_leader in bars:
            yield {
                FieldHeading("condition"): column.phrase,
                FieldHeading("ranks"): column.trial.ranks,
                FieldHeading("name"): name,
                FieldHeading("algorithm"): config and config.algorithm,
                FieldHeading("trial_id"): config and config.trial.id,
                FieldHeading("is_winner"): has_winner and is_leader,
                FieldHeading("time", "s"): seconds,
                **{FieldHeading(part, "s"): parts.get(part) for part in PARTS},
            }


def _median_epochs(config: ConfigSummary) -> float:
    """Return the epochs that a row's runs process in its median time to target."""
    pace = config.compared.median(
        lambda run: run.target.seconds and (run.target.epochs or 0) / run.target.seconds
    )
    return median_seconds(config) * (pace or 0.0)
