"""Figure of the predicted speedup against bandwidth, with intervals."""

import math
import textwrap

from matplotlib.figure import Figure
from matplotlib.ticker import FuncFormatter

from dsgd_bench.analysis.comparison import REFERENCE
from dsgd_bench.analysis.stats.medians import Interval
from dsgd_bench.io.escape import printable
from dsgd_bench.report.figures import drawing, style
from dsgd_bench.tools.recommender.prediction.thresholds import PLOTTED_ALGORITHMS, Sweep

MAX_ALGORITHMS = 4

TITLE_CHARACTERS = 80
"""Length of a line of the title; matplotlib's own wrapping parses "$" as a formula."""

UNRANKED = Interval(math.nan, math.nan, math.nan)


def draw(sweep: Sweep, title: str) -> Figure:
    """Draw the best settings of the leading algorithms at each bandwidth."""
    figure = Figure(figsize=(8.0, 5.0), layout="constrained")
    axes = figure.subplots()
    axes.axhline(1.0, color=style.TEXT_COLOR, label="best plain PyTorch")

    # The winners lead, then the others that were searched at every bandwidth.
    forecasts = sweep.forecasts[sweep.here], *sweep.forecasts.values()
    kinds = [forecast.answer for forecast in forecasts if forecast.answer != REFERENCE]
    kinds += [
        prediction.kind for prediction in forecasts[0].ranked[:PLOTTED_ALGORITHMS]
    ]
    kinds = list(dict.fromkeys(kinds))[:MAX_ALGORITHMS]
    for kind, series in style.assign_styles(kinds).items():
        speedups = [
            next((forecast.speedup(p) for p in forecast.ranked if p.kind == kind), None)
            or UNRANKED
            for forecast in sweep.forecasts.values()
        ]
        bandwidths, color = list(sweep.forecasts), series.color
        values, low, high = zip(*speedups, strict=True)
        axes.plot(
            bandwidths, values, marker=series.marker, ms=4, color=color, label=kind
        )
        axes.fill_between(bandwidths, low, high, color=color, alpha=0.15, lw=0)
        axes.vlines(bandwidths, low, high, color=color, alpha=0.4, lw=1)
        for bandwidth, value in zip(bandwidths, values, strict=True):
            if sweep.forecasts[bandwidth].answer == kind:
                axes.plot(bandwidth, value, "o", color=color, ms=12, mfc="none")

    axes.axvline(sweep.here, color=style.TEXT_COLOR, ls=":", label="your network")
    axes.set(xscale="log", yscale="log", xlabel="bandwidth per node (Gbit/s)")
    axes.set_xlim(min(sweep.forecasts) / 1.3, max(sweep.forecasts) * 1.3)
    bottom, top = axes.get_ylim()
    axes.set_ylim(min(max(bottom, 0.1), 0.5), max(top, 2.0))
    axes.set_ylabel("speedup to the same loss, with the best plan")
    axes.xaxis.set_major_formatter(FuncFormatter(_format_tick))
    drawing.label_log_axis(axes.yaxis)
    axes.set_title(textwrap.fill(printable(title), TITLE_CHARACTERS))
    color = style.TEXT_COLOR
    axes.fill_between([], [], color=color, alpha=0.15, lw=0, label="interval")
    axes.plot([], [], "o", color=color, ms=12, mfc="none", label="recommended")
    axes.legend(loc="upper right")
    return figure


def _format_tick(bandwidth: float, _: int) -> str:
    return f"{bandwidth / 1e9:g}"
