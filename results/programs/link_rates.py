"""The figure of the predicted speedup over all-reduce against the link rate.

    python results/programs/link_rates.py WORK

simulates the undisturbed benchmark for two models at each rate, and resumes from WORK.

Each point has eight nodes with one rank each, and rests on medians of three repeats
without accumulation. The throughput at the best accumulation and width is derived from
them, or has one confirming trial. The language model takes 250 ms for 8,192 tokens, and
needs at least 2.5 billion tokens.
"""

import csv
import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from result_files import DATA, FIGURES, read_rows

from dsgd_bench.algorithms import BASELINE
from dsgd_bench.config.standard.benchmark_forms import ROW_NAMES
from dsgd_bench.report.figures import output_file, style
from dsgd_bench.tools.standard.figures.speedup import SpeedupPoint, plot_speedups

FILE = "reference/link-rates.csv"

NODES, GIGABITS = 8, (1, 3, 10, 25, 100)

MODELS = {
    "Language model, 124M parameters": (
        "--parameters=124M",
        "--gradient-time=250ms",
        "--batch=8192",
        "--tokens=2.5B",
    ),
    "ResNet-50": (),
}

ENDS = "hours_to_target", "hours_to_target_high", "hours_to_target_low"
"""The times that give a speedup, its lower end and its upper end."""


def simulate(model: str, gigabits: int, folder: Path) -> Iterator[tuple[object, ...]]:
    """Yield the rows of the data file for one model at one link rate."""
    command = sys.executable, "-m", "dsgd_bench", "simulate", "standard", *MODELS[model]
    cluster = f"--nodes={NODES}", f"--bandwidth={gigabits}G", "--set=slowdown.kind=none"
    subprocess.run([*command, *cluster, "--results", folder], check=True)
    summary = json.loads((folder / "standard/summary.json").read_bytes())
    ranking = {x["row"]: x for x in summary["studies"][0]["winners"][0]["ranking"]}
    baseline = ranking[BASELINE]["hours_to_target"]
    for row in filter(ranking.__contains__, ROW_NAMES):
        speedups = (round(baseline / ranking[row][end], 3) for end in ENDS)
        yield model, gigabits, row, *speedups, ranking[row]["derived"]


def draw() -> None:
    """Draw the figure from the data file."""
    points = [
        SpeedupPoint(
            row["model"],
            "link rate per node [Gbit/s]",
            float(row["gigabits"]),
            row["row"],
            *(float(row[name]) for name in ("speedup", "low", "high")),
        )
        for row in read_rows(FILE)
    ]
    with style.figure_style():
        figure = plot_speedups(points)
        figure.set_size_inches(9.5, 3.9)
        for axes in figure.axes:
            axes.set_yscale("linear")
            axes.set_ylim(0, 1.03 * max(point.speedup_high for point in points))
            axes.axhspan(0, 1, color=style.GRID_COLOR, alpha=0.2, lw=0)
            axes.annotate(
                "all-reduce is faster", (0.98, 0.03), xycoords=axes, ha="right"
            )
        output_file.save(figure, FIGURES / "link-rates.png")


def main(work: str) -> None:
    """Simulate every model at every rate, and write the data file."""
    rows: list[tuple[object, ...]] = [
        ("model", "gigabits", "row", "speedup", "low", "high", "derived")
    ]
    for index, model in enumerate(MODELS):
        for gigabits in GIGABITS:
            rows += simulate(model, gigabits, Path(work, f"{index}-{gigabits}"))
    with (DATA / FILE).open("w", encoding="utf-8", newline="") as file:
        csv.writer(file, lineterminator="\n").writerows(rows)


if __name__ == "__main__":
    main(*sys.argv[1:])
