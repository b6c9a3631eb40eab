"""Figure of the time under failures by its use, and of the living workers over time."""

from collections.abc import Iterator, Sequence
from math import inf

import matplotlib as mpl
import numpy as np
from matplotlib.artist import Artist
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import MaxNLocator

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.verdict import Verdict
from dsgd_bench.analysis.display_names import name_label
from dsgd_bench.analysis.metrics.goodput import GOODPUT, PARTS
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.export.records import identity_fields
from dsgd_bench.report.figures import style, wrapping
from dsgd_bench.report.figures.drawing import FigureKind, add_legend
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables.numbers import format_number

CAPTION = (
    "median time under modeled failures, split by the mean use of the workers' time;"
    " beside it, the living workers and the stalls in one run."
)

COLORS = {
    GOODPUT: style.CATEGORY_COLORS["compute"],
    "stalls": style.CATEGORY_COLORS["waiting"],
    "lost_work": style.CATEGORY_COLORS["injected"],
    "absence": style.CATEGORY_COLORS["transfer"],
    "checkpoints": style.CATEGORY_COLORS["update"],
}

LABEL_CHARACTERS = 40

MAX_CONDITIONS = 8
"""Number of conditions above which the figure would be too tall to read."""


def _failing_conditions(study: StudyReport) -> list[Verdict]:
    return [verdict for verdict in study.verdicts if _shown(verdict)][:MAX_CONDITIONS]


def _shown(verdict: Verdict) -> list[ConfigSummary]:
    return [c for c in verdict.configs if c.group.goodput_shares and not c.is_control]


def plot_failures(verdicts: Sequence[Verdict]) -> Figure:
    """Draw one row of panels per condition: the algorithms' times, and a timeline."""
    heights = [0.31 * max(len(_shown(verdict)), 3) + 0.95 for verdict in verdicts]
    figure = Figure(figsize=(10.4, sum(heights) + 0.4), layout="constrained")
    grid = figure.subplots(
        len(verdicts), 2, squeeze=False, height_ratios=heights, width_ratios=(3, 2)
    )
    entries: dict[str, Artist] = {}
    for (bars, timeline), verdict in zip(grid, verdicts, strict=True):
        _plot_times(bars, _shown(verdict))
        bars.set(title=verdict.place, xlabel=f"{verdict.measure} [s]")
        _plot_timeline(timeline, _shown(verdict))
        handles, names = bars.get_legend_handles_labels()
        entries |= dict(zip(names, handles, strict=True))
    add_legend(figure, list(entries.values()), list(entries))
    return figure


def _plot_times(axes: Axes, configs: Sequence[ConfigSummary]) -> None:
    """Draw each time as a stacked bar, and mark the time without failures."""
    rows = np.arange(len(configs))
    totals = np.nan_to_num([median_seconds(each) for each in configs], posinf=0.0)
    left = np.zeros(len(configs))
    for part in PARTS:
        widths = totals * [each.group.goodput_shares[part] for each in configs]
        label = part.replace("_", " ")
        axes.barh(rows, widths, 0.72, left, color=COLORS[part], label=label)
        left += widths
    plain = [_undisturbed_seconds(config) or np.nan for config in configs]
    if np.isfinite(plain).any():
        color = mpl.rcParams["text.color"]
        axes.plot(plain, rows, "D", color=color, markersize=4, label="without failures")
    for row, total in enumerate(totals):
        on_bar = style.contrasting_color(COLORS[GOODPUT])
        axes.annotate(
            format_number(total) if total else "no result",
            (0, row),
            (4, 0),
            textcoords="offset points",
            va="center",
            size=8.5,
            color=on_bar if total else mpl.rcParams["text.color"],
        )
    names = [
        wrapping.fill(name_label(c.algorithm), LABEL_CHARACTERS, max_lines=2)
        for c in configs
    ]
    axes.set_yticks(rows, names, size=9)
    axes.set_xlim(0, 1.04 * np.fmax(totals, plain).max() or 1.0)
    axes.set_ylim(len(configs) - 0.4, -0.6)
    axes.tick_params(axis="y", length=0)
    axes.grid(visible=False, axis="y")


def _undisturbed_seconds(config: ConfigSummary) -> float | None:
    """Return the time of the same algorithm without failures or slowdowns."""
    plain = config.baseline
    if plain is None or config.group.first.trial.slow:
        return None
    time = plain.time_to_target if plain.first.trial.target else plain.time_per_epoch
    return time.value if time and time.value < inf else None


def _plot_timeline(axes: Axes, configs: Sequence[ConfigSummary]) -> None:
    """Draw the first run of the configuration in which the workers changed most."""
    runs = [
        (config, next(run.failures for run in config.group.runs if run.failures))
        for config in configs
    ]
    config, run = max(runs, key=lambda run: (run[1].living[0][1], len(run[1].living)))
    times, counts = zip(*run.living, (run.seconds, run.living[-1][1]), strict=True)
    top = 1.08 * max(counts)
    spans = [(start, end - start) for start, end in run.stalls]
    axes.broken_barh(spans, (0, top), color=COLORS["stalls"], alpha=0.6, linewidth=0.3)
    axes.step(times, counts, where="post", color=mpl.rcParams["text.color"])
    axes.set(xlim=(0, run.seconds or 1.0), ylim=(0, top))
    axes.set(xlabel="time [s]", ylabel="living workers")
    kind = config.group.first.trial.algorithm
    axes.set_title(f"one run of {kind}", weight="normal")
    axes.yaxis.set_major_locator(MaxNLocator(5, integer=True))
    axes.grid(visible=False, axis="x")


def records(verdicts: Sequence[Verdict]) -> Iterator[Record]:
    """Yield each change of the living workers in a run, with the bar of its row."""
    return (
        {
            FieldHeading("case"): config.case,
            **identity_fields(config),
            FieldHeading("median_time", "s"): median_seconds(config),
            FieldHeading("without_failures", "s"): _undisturbed_seconds(config),
            **{FieldHeading(k, "1"): x for k, x in config.group.goodput_shares.items()},
            FieldHeading("repeat"): run.trial.repeat,
            FieldHeading("time", "s"): time,
            FieldHeading("living_workers", "count"): count,
        }
        for verdict in verdicts
        for config in _shown(verdict)
        for run in config.group.runs
        for time, count in (run.failures.living if run.failures else ())
    )


FIGURE = FigureKind("failures", CAPTION, plot_failures, records, _failing_conditions)
