"""The tables and the figure of the page on speed."""

import re
from collections.abc import Iterator
from statistics import median
from typing import TYPE_CHECKING

from limits import limits_table
from result_files import FIGURES, Row, markdown, read_lines, read_rows

from dsgd_bench.report.figures import output_file, style
from dsgd_bench.report.tables.numbers import TIMES, format_number
from dsgd_bench.tools.bench.loop_pairs import PAIRS

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

SIZES = "4MiB", "100MiB"
EXCHANGES = {
    "mean": "all-reduce",
    "pair": "pairwise average (AD-PSGD)",
    "mix": "ring mixing (D-PSGD)",
    "push": "push-sum (SGP)",
}
KERNELS = {
    "descend": "SGD",
    "momentum": "SGD with momentum",
    "update": "SGD with Nesterov momentum",
    "AdamW": "AdamW",
}
RATIO_COLUMN = 6
"""Position of the ratio in the output of ``bench loop --case balanced``."""


def gloo_speedups() -> Iterator[tuple[Row, float]]:
    """Yield each operation that was timed beside gloo, with its speedup."""
    for row in read_rows("peers/one_node.csv"):
        yield row, float(row["gloo [s]"]) / float(row["dsgd_bench [s]"])


def node_loss_table() -> str:
    """Return the median times to recover from the loss of a node."""
    groups: dict[tuple[str, str], list[Row]] = {}
    for row in read_rows("peers/node_loss.csv"):
        groups.setdefault((row["system"], row["signal"]), []).append(row)
    rows = (
        (
            *key,
            f"{median(float(row['pause [s]']) for row in runs):.1f}",
            str(max(int(row["lost steps"]) for row in runs)),
            f"{median(float(row['rejoin [s]']) for row in runs):.1f}",
        )
        for key, runs in groups.items()
    )
    header = "system", "signal", "to the next step [s]", "most steps lost", "rejoin [s]"
    return markdown(header, rows)


def exchange_table() -> str:
    """Return the times of the shared-memory exchanges, relative to plain C loops."""
    lines = (line.split() for line in read_lines("peers/exchange.txt"))
    ratios = {words[1]: words[2] for words in lines if words[:1] == ["FOM"]}
    rows = (
        (
            label,
            *(f"{float(ratios[f'exchange_{key}_over_bare_{s}']):.2f}" for s in SIZES),
        )
        for key, label in EXCHANGES.items()
    )
    return markdown(("time / C loop's time", "4 MiB", "100 MiB"), rows)


def kernel_table() -> str:
    """Return the optimizer kernels beside the roofline and PyTorch."""
    rows = []
    for line in read_lines("reference/kernels.txt"):
        name, *cells = re.split(r"\s{2,}", line)
        if name in KERNELS:
            size, microseconds, _, _, _, roofline, *_, speedup = cells
            time = format_number(float(microseconds) / 1e3)
            share = f"{float(roofline):.0f} %"
            rows.append((KERNELS[name], size.replace("M", " M"), time, share, speedup))
    header = "update, with weight decay", "size", "time [ms]", "share of the roofline"
    return markdown((*header, "speedup over PyTorch"), rows)


def loop_table() -> str:
    """Return the training loop's speedups over its PyTorch peers."""
    rows: dict[tuple[str, str], dict[str, str]] = {}
    model, links, columns, search = "", "", [], []
    for line in read_lines("reference/loop.txt"):
        words = line.split() or [""]
        if line.startswith("# Links: "):
            links = line.removeprefix("# Links: ")
        elif line.startswith(("# Model ", "# Model: ")):
            model = words[2].rstrip(":,").replace("MiB", " MiB")
        elif line.startswith("# Search of ddp-powersgd"):
            search = [float(entry.split()[-1]) for entry in line.split(",")]
        elif "Step(ms)" in words:
            columns = words[1:]
        elif words[0] in PAIRS:
            row = dict(zip(columns, words, strict=True))
            step, speedup = float(row["Step(ms)"]), float(row["Throughput"])
            cell = f"{step:.3g} ms: **{speedup:.2f}** [{row['CI'].replace('-', ', ')}]"
            rows.setdefault((model, links), {})[words[0]] = cell
            if words[0] == "powersgd":
                best = min(float(row["Peer(ms)"]), *search)
                rows[model, links]["best"] = f"**{best / step:.2f}**"
    names = {x: f"`{x}`" for x in PAIRS} | {"best": "`powersgd`, peer's best"}
    lines = ((*key, *(row.get(x, "") for x in names)) for key, row in rows.items())
    return markdown(("model", "links", *names.values()), lines)


def balanced_table() -> str:
    """Return each loop's epoch time relative to the ideal, as a median and a range."""
    runs: dict[tuple[str, str], dict[str, list[float]]] = {}
    loop = links = ""
    for line in read_lines("reference/balanced.txt"):
        words = line.split()
        if line.startswith("# Links: "):
            links = line.removeprefix("# Links: ")
        elif line.startswith("# Loop "):
            loop = words[2].rstrip(":")
        elif line == "# No straggler":
            loop = "plain, no straggler"
        elif words[1:2] == ["balanced"] or words[:1] == ["ddp"]:
            row = runs.setdefault((loop, links), {})
            row.setdefault(words[0], []).append(float(words[RATIO_COLUMN]))
    names = list(next(iter(runs.values())))
    lines = (
        (*key, *(median_and_range(row[x]) if x in row else "" for x in names))
        for key, row in runs.items()
    )
    return markdown(("loop", "links", *(f"`{x}`" for x in names)), lines)


def median_and_range(values: list[float]) -> str:
    """Format the median of several runs, followed by their range."""
    return f"**{median(values):.2f}** ({min(values):.2f} to {max(values):.2f})"


def plot_ratios(axes: "Axes", ratios: dict[str, float]) -> None:
    """Draw labeled bars from top to bottom, and a line at a ratio of 1."""
    color = style.LIGHT_BLUE
    bars = axes.barh(list(ratios), list(ratios.values()), height=0.62, color=color)
    axes.bar_label(bars, fmt=f"%.1f {TIMES}", padding=3, fontsize=9)
    axes.axvline(1, color=style.TEXT_COLOR, linewidth=1)
    axes.set(xlim=(0, 1.2 * max(ratios.values())), ylim=(len(ratios) - 0.4, -0.6))
    axes.tick_params(axis="y", length=0)
    axes.grid(visible=False, axis="y")


def plot() -> "Figure":
    """Draw the speedups over gloo."""
    from matplotlib.figure import Figure

    figure = Figure(figsize=(6, 2.6), layout="constrained")
    axes = figure.subplots()
    speedups = {
        f"{row['operation']}, {row['size [MiB]']} MiB": speedup
        for row, speedup in gloo_speedups()
    }
    plot_ratios(axes, speedups)
    axes.set(title="One node, 2 ranks", xlabel="speedup over gloo (higher is better)")
    return figure


def draw() -> None:
    """Write the figure."""
    output_file.write(FIGURES / "speed.png", plot)


def gpu_table(experiment: str) -> str:
    """Return the milliseconds of one experiment on a real GPU."""
    rows = [x for x in read_rows("gpu/h200-steps.csv") if x["experiment"] == experiment]
    variants = list(dict.fromkeys(row["variant"] for row in rows))
    cases: dict[str, dict[str, str]] = {}
    for row in rows:
        cases.setdefault(row["case"], {})[row["variant"]] = row["milliseconds"]
    lines = []
    for case, times in cases.items():
        lines.append((case, *(times.get(variant, "") for variant in variants)))
    return markdown(("milliseconds", *variants), lines)


TABLES = (
    balanced_table,
    exchange_table,
    gpu_table,
    kernel_table,
    limits_table,
    loop_table,
    node_loss_table,
)
