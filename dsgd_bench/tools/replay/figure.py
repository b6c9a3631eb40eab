"""Bar chart of the time per epoch in the original run and in each replay scenario."""

from pathlib import Path
from typing import TYPE_CHECKING

from dsgd_bench.config import naming
from dsgd_bench.report.figures import output_file, style
from dsgd_bench.report.tables.numbers import format_number
from dsgd_bench.tools.replay.tables import epoch_times
from dsgd_bench.tools.replay.whatif import ReplayResults

if TYPE_CHECKING:
    from matplotlib.figure import Figure


def write(path: Path, results: ReplayResults) -> None:
    """Write one horizontal bar per scenario, in the format given by the file suffix.

    Raises
    ------
    ConfigError
        If it cannot be drawn or written.
    """
    output_file.write(path, lambda: _draw_bars(results))


def _draw_bars(results: ReplayResults) -> "Figure":
    from matplotlib.figure import Figure

    names, seconds = zip(*epoch_times(results), strict=True)
    figure = Figure(figsize=(7.0, 0.36 * len(names) + 1.0), layout="constrained")
    axes = figure.subplots()
    colors = [style.LIGHT_BLUE, *[style.BLUE] * (len(names) - 1)]
    bars = axes.barh(names, seconds, color=colors, height=0.7)
    axes.bar_label(bars, [format_number(value) for value in seconds], padding=4)
    axes.invert_yaxis()
    axes.margins(x=0.1)
    axes.grid(visible=False, axis="y")
    axes.set_xlabel("time per epoch [s]")
    axes.set_title(naming.describe_trial(results.recorded.trace.trial))
    return figure
