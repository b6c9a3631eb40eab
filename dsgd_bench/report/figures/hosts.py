"""The figure of each host's gradient time and link rate, with the slowest on top."""

from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from matplotlib.axes import Axes
from matplotlib.figure import Figure

from dsgd_bench.analysis.diagnosis.findings import Diagnosis, Fault
from dsgd_bench.io.escape import printable
from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.figures import style
from dsgd_bench.report.figures.drawing import FigureKind, create_panels
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables.numbers import format_number

MAX_BARS = 16
"""Bars in a panel. Of more hosts, the slowest get a bar each, and the rest share."""

SHARED_BARS = 4

MAX_LABEL_LENGTH = 20


class HostSpeed(NamedTuple):
    """The gradient time of a host's slowest rank, and its bit/s; 0 if unknown."""

    name: str
    seconds: float
    rate: float
    faults: frozenset[Fault]


class Bar(NamedTuple):
    """One host, or several with the value of the slowest."""

    label: str
    value: float
    is_faulty: bool


def list_speeds(study: StudyReport) -> list[HostSpeed]:
    """Return the hosts of the largest job with a finding, or else of the largest."""
    diagnoses = study.diagnoses
    sizes = sorted(diagnoses, key=lambda size: (bool(diagnoses[size].findings), size))
    diagnosis = diagnoses[sizes[-1]] if sizes else Diagnosis()
    hosts = diagnosis.hosts
    is_trivial = len(hosts) < 2 or (study.simulated and not diagnosis.findings)
    if is_trivial or not (diagnosis.sample_seconds or diagnosis.host_rates):
        return []
    if len(set(hosts)) == 1:
        hosts = tuple(f"rank {rank}" for rank in range(len(hosts)))
    batch = study.rows[0].trial.factors["problem.batch"]
    seconds = dict.fromkeys(hosts, 0.0)
    for host, per_sample in zip(hosts, diagnosis.sample_seconds, strict=False):
        seconds[host] = max(seconds[host], batch * per_sample)
    rates = dict(zip(seconds, diagnosis.host_rates, strict=False))
    faults = defaultdict(set)
    for finding in diagnosis.findings:
        for rank in finding.ranks:
            if diagnosis.hosts[rank] in finding.hosts:
                faults[hosts[rank]].add(finding.fault)
    return [
        HostSpeed(host, seconds[host], rates.get(host, 0.0), frozenset(faults[host]))
        for host in seconds
    ]


def plot_hosts(speeds: Sequence[HostSpeed], columns: int = 2) -> Figure:
    """Draw a panel of gradient times and one of link rates, if they are known."""
    is_gigabit = max(speed.rate for speed in speeds) >= 1e9
    unit, scale = ("Gbit/s", 1e9) if is_gigabit else ("Mbit/s", 1e6)
    times, rates = [], []
    for name, seconds, rate, faults in speeds:
        if seconds:
            times.append(Bar(name, 1e3 * seconds, Fault.SLOW_RANK in faults))
        if rate:
            rates.append(Bar(name, rate / scale, Fault.SLOW_LINK in faults))
    times.sort(key=lambda bar: -bar.value)
    rates.sort(key=lambda bar: bar.value)
    panels = {"gradient time [ms]": times, f"link rate [{unit}]": rates}
    titles = [title for title, bars in panels.items() if bars]
    figure, all_axes = create_panels(titles, columns)
    for axes, title in zip(all_axes, titles, strict=True):
        _draw_bars(axes, _combine_fast_hosts(panels[title]))
    return figure


def _combine_fast_hosts(bars: list[Bar]) -> list[Bar]:
    """Return at most `MAX_BARS`; slow and healthy hosts never share one."""
    if len(bars) <= MAX_BARS:
        return bars
    named = MAX_BARS - SHARED_BARS
    combined, rest = bars[:named], bars[named:]
    healthy = [bar for bar in rest if not bar.is_faulty]
    length = len(healthy) // (SHARED_BARS - 1) + 1
    groups = [[bar for bar in rest if bar.is_faulty]]
    groups += [healthy[i : i + length] for i in range(0, len(healthy), length)]
    for first, *others in filter(None, groups):
        label = f"next {len(others) + 1}" if others else first.label
        combined.append(first._replace(label=label))
    return combined


def _draw_bars(axes: Axes, bars: Sequence[Bar]) -> None:
    positions, values = range(len(bars)), [bar.value for bar in bars]
    colors = [style.ORANGE if bar.is_faulty else style.LIGHT_BLUE for bar in bars]
    drawn = axes.barh(positions, values, color=colors)
    axes.bar_label(drawn, list(map(format_number, values)), padding=3, size="small")
    axes.set_yticks(positions, [_shorten(bar.label) for bar in bars], size="small")
    axes.invert_yaxis()
    axes.margins(x=0.18, y=0.02)
    axes.grid(axis="y", visible=False)


def _shorten(host: str) -> str:
    """Return a name that fits, without its domain and then without its beginning."""
    name = printable(host)
    if len(name) > MAX_LABEL_LENGTH:
        name = name.partition(".")[0]
    return name if len(name) <= MAX_LABEL_LENGTH else f"...{name[-MAX_LABEL_LENGTH:]}"


def list_hosts(speeds: Sequence[HostSpeed]) -> list[Record]:
    """Return the speeds of every host."""
    return [
        {
            FieldHeading("host"): speed.name,
            FieldHeading("gradient_time", "s"): speed.seconds or None,
            FieldHeading("link_rate", "bit/s"): speed.rate or None,
            FieldHeading("faults"): " ".join(sorted(speed.faults)),
        }
        for speed in speeds
    ]


FIGURE: FigureKind[StudyReport] = FigureKind(
    "hosts",
    "each host's gradient time without injected delays, and its link rate. The slowest"
    " come first, and findings are orange. A bar of several hosts shows their slowest.",
    plot_hosts,
    list_hosts,
    list_speeds,
    draw_for_phone=partial(plot_hosts, columns=1),
)
