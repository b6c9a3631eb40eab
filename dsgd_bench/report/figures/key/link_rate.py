"""Key figure of the time to target against the rate of the links."""

from collections.abc import Hashable, Iterator, Sequence

from matplotlib.axes import Axes

from dsgd_bench.analysis.comparison import LABEL_PREFIXES
from dsgd_bench.analysis.size_sweeps import list_condition_keys
from dsgd_bench.report.answer.crossover import LINK_PREFIXES, read_link_rate
from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.export.records import estimate_fields
from dsgd_bench.report.figures.key import cells as grid
from dsgd_bench.report.figures.key.cells import Cell, Cells
from dsgd_bench.report.figures.key.panels import (
    KeyFigure,
    Panels,
    describe_bars,
    plot_estimates,
)
from dsgd_bench.report.figures.node_scaling import time_to_target


def read_gigabits(cell: Cell) -> float:
    """Return the lower of the throttled and the simulated rate; 0 if there is none."""
    return read_link_rate(cell.trial) / 1e9


def choose_panels(cells: Cells) -> Panels:
    """Return the series with the most rates, preferably large and undisturbed."""
    keys = list_condition_keys([x.trial for x in cells], LABEL_PREFIXES + LINK_PREFIXES)

    def describe_all_but_rate(cell: Cell) -> Hashable:
        settings = tuple(map(cell.trial.factors.get, keys))
        return cell.size, settings, cell.describe_disturbance(ignored=LINK_PREFIXES)

    def preference(series: Cells) -> tuple[int, int, int, bool]:
        first = series[0]
        return _count_rates(series), first.size, first.parameters, not first.trial.slow

    rated = sorted(filter(read_gigabits, cells), key=read_gigabits)
    candidates = grid.group_cells(rated, describe_all_but_rate).values()
    swept = [series for series in candidates if _count_rates(series) > 1]
    return [max(swept, key=preference)] if swept else []


def _count_rates(series: Cells) -> int:
    return len({read_gigabits(cell) for cell in series if time_to_target(cell.config)})


def plot(all_axes: Sequence[Axes], panels: Panels, cells: Cells) -> None:
    """Draw a line per algorithm, through its best form at each rate."""
    (axes,), (panel,) = all_axes, panels
    plot_estimates(
        axes, panel, cells, read_gigabits, lambda x: time_to_target(x.config)
    )
    last = panel[-1].condition.split(", ")
    shared = [part for part in panel[0].condition.split(", ") if part in last]
    axes.set(xlabel="link rate [Gbit/s]", ylabel="time to target [s]")
    axes.set_title(", ".join([panel[0].size_label, *shared]))


def describe(panels: Panels, _cells: Cells) -> str:
    """Return the caption."""
    return "Time to target against the rate of the links." + describe_bars(panels)


def records(cells: Cells) -> Iterator[Record]:
    """Yield the link rate and the time to target of each cell that has a rate."""
    for cell in filter(read_gigabits, cells):
        yield {
            **cell.identify(),
            FieldHeading("link_rate", "Gbit/s"): read_gigabits(cell),
            **estimate_fields(
                "sustained_time_to_target", "s", time_to_target(cell.config)
            ),
        }


FIGURE = KeyFigure("link-rate", "Link rate", choose_panels, plot, describe, records)
