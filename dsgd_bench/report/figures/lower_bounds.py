"""Figure of time per step versus its lower bound, on links of known bandwidth."""

from collections.abc import Sequence

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.patches import Patch

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.metrics.run_record import per_step
from dsgd_bench.report.export.records import FieldHeading, Record, identity_fields
from dsgd_bench.report.figures import style
from dsgd_bench.report.figures.drawing import Kind, legend
from dsgd_bench.report.tables.lower_bounds import bound, condition, lines
from dsgd_bench.report.tables.numbers import TIMES

CAPTION = (
    "time per step and its lower bound on these links; dots are runs, and each bar is"
    " their median."
)
MEASURED = style.SPAN_COLORS["update"]
PANELS_PER_ROW = 2


def has_data(lines: Sequence[ConfigSummary]) -> bool:
    """Return whether any configuration has both a lower bound and a time per step."""
    return any(_drawn(line) for line in lines)


def steps_beside_bounds(lines: Sequence[ConfigSummary]) -> Figure:
    """Draw one panel per link setup and compute time, with one bar per algorithm."""
    shown = [line for line in lines if _drawn(line)]
    panels: dict[str, list[ConfigSummary]] = {}
    for line in shown:
        panels.setdefault(condition(line), []).append(line)
    columns = min(len(panels), PANELS_PER_ROW)
    rows = -(-len(panels) // columns)
    most = max(map(len, panels.values()))
    size = (5.8 * columns, (0.3 * most + 1.1) * rows + 0.4)
    figure = Figure(figsize=size, layout="constrained")
    grid = figure.subplots(rows, columns, squeeze=False)
    for axes, (title, chosen) in zip(grid.flat, panels.items(), strict=False):
        _panel(axes, chosen)
        axes.set_title(title)
    for axes in list(grid.flat)[len(panels) :]:
        axes.set_visible(False)
    for axes in grid[-1, :]:
        axes.set_xlabel("time per step [ms]")
    ink = mpl.rcParams["text.color"]
    tick = Line2D([], [], color=ink, linestyle="", marker="|", markersize=12)
    bar = Patch(color=MEASURED)
    names = ["measured", "lower bound"]
    legend(figure, [bar, tick], names)
    return figure


def _drawn(line: ConfigSummary) -> bool:
    return bool(bound(line) and line.group.values(per_step))


def _panel(axes: Axes, lines: Sequence[ConfigSummary]) -> None:
    """Draw one condition's bars from top to bottom, labeled with time / bound."""
    ink = mpl.rcParams["text.color"]
    widest = 0.0
    for place, line in enumerate(lines):
        measured = 1e3 * (line.group.median(per_step) or 0.0)
        least = 1e3 * (bound(line) or 0.0)
        axes.barh(place, measured, height=0.62, color=MEASURED)
        axes.plot([least, least], [place - 0.4, place + 0.4], color=ink, linewidth=2)
        runs = [1e3 * value for value in line.group.values(per_step)]
        if len(runs) > 1:
            axes.plot(
                runs, [place] * len(runs), "o", color=ink, alpha=0.4, markersize=4
            )
        far = max([measured, least, *runs])
        ratio = f" {measured / least:.2f} {TIMES}"
        axes.text(far, place, ratio, va="center", ha="left", color=ink, fontsize=8.5)
        widest = max(widest, far)
    axes.set_yticks(range(len(lines)), [line.algorithm for line in lines])
    axes.set(ylim=(len(lines) - 0.4, -0.6), xlim=(0, 1.16 * widest))
    axes.tick_params(axis="y", length=0)
    axes.grid(visible=False, axis="y")


def records(lines: Sequence[ConfigSummary]) -> list[Record]:
    """Return the time per step of every run, with its lower bound."""
    return [
        {
            FieldHeading("links and compute"): condition(line),
            **identity_fields(line),
            FieldHeading("repeat"): row.trial.repeat,
            FieldHeading("time_per_step", "s"): per_step(row),
            FieldHeading("bound", "s"): bound(line),
        }
        for line in lines
        if _drawn(line)
        for row in line.group.rows
    ]


FIGURE = Kind("bounds", CAPTION, steps_beside_bounds, records, lines, has_data)
