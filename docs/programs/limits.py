"""The throughput of the core algorithms over their physical limits.

    python docs/programs/limits.py WORK [SETUP ...] [--forms KIND ...]

runs the standard benchmark's forms on emulated hosts, which needs root, and at full
size on two ranks of this host. The hosts exchange a twentieth of ResNet-50 over links
that are scaled with it, so that the link limits and the CPU does not.
"""

import argparse
import csv
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray
from result_files import DATA, ROOT, Row, markdown, read_rows

from dsgd_bench.analysis.metrics.step_time import steady_throughput
from dsgd_bench.analysis.standard.markers import marker_metrics
from dsgd_bench.trace.reader import Trace, open_trace

FILE = "reference/limits.csv"
HOSTS_SCRIPT = str(ROOT / "jobs/emulate/hosts.sh")
SEEDS, BATCH, FULL_SIZE = range(3), 32, 25_557_032

PAYLOAD_FRACTION = 0.984
"""Share of a link's rate that remains beside the headers."""

FORMS = {
    "allreduce-bucketed": '{kind="allreduce-bucketed", buckets=8}',
    "adpsgd-shared": '{kind="adpsgd-shared"}',
    "dasgd": '{kind="dasgd"}',
    "osgp": '{kind="osgp"}',
    "odsgd": '{kind="odsgd", warmup=0, chunks=32}',
    "odsgd-colocated": '{kind="odsgd-colocated", warmup=0}',
}

SUMS = "dasgd, delivered sums"


class Machine(NamedTuple):
    """A set-up; without `bit_rate`, its ranks share this host."""

    ranks: int
    bit_rate: float
    dimension: int
    gradient_seconds: float
    trial_seconds: float


SETUPS = {
    "2 hosts": Machine(2, 50e6, FULL_SIZE // 20, 0.0872, 7.0),
    "4 hosts": Machine(4, 100e6, FULL_SIZE // 20, 0.436, 8.0),
    "1 host": Machine(2, 0.0, FULL_SIZE, 0.0872, 4.0),
}


def compute_limits(machine: Machine) -> dict[str, tuple[float, str]]:
    """Return each row's most gradients or sums per second, with the formula."""
    n, t, rate = machine.ranks, machine.gradient_seconds, machine.bit_rate
    model = 32 * machine.dimension / (PAYLOAD_FRACTION * rate) if rate else 0.0
    ring = 2 * (n - 1) / n * model
    to_others = max(t, (n - 1) * model)
    return {
        "allreduce-bucketed": (n / max(t, t / 3 + ring), "n / max(t, t/3 + A)"),
        "adpsgd-shared": (n / max(t, model), "n / max(t, T)"),
        "dasgd": (n / t, "n / t"),
        SUMS: (n / to_others, "n / max(t, (n - 1) T)"),
        "osgp": (n / max(t, model), "n / max(t, T)"),
        "odsgd": ((n - 1) / to_others, "(n - 1) / max(t, (n - 1) T)"),
        "odsgd-colocated": (n / max(t, ring), "n / max(t, A)"),
    }


def run_seeds(
    machine: Machine, kinds: list[str], results: Path, launch: list[str]
) -> None:
    """Run the forms once for each seed, so that their runs are interleaved."""
    for seed in SEEDS:
        settings = {
            "algorithm": f"[{', '.join(FORMS[kind] for kind in kinds)}]",
            "slowdown.kind": "none",
            "study.repeats": 1,
            "study.seed": seed,
            "study.budget.seconds": machine.trial_seconds,
            "benchmark.gradients": "emulated",
            "benchmark.round_seconds": 10,
            "problem.dimension": machine.dimension,
            "compute.seconds": machine.gradient_seconds,
        }
        options = [f"--set={key}={value}" for key, value in settings.items()]
        command = [*launch, "--results", str(results), *options]
        subprocess.run(command, cwd=ROOT, stdout=subprocess.DEVNULL, check=True)


def run_on_hosts(machine: Machine, kinds: list[str], results: Path) -> None:
    """Run a set-up on emulated hosts, and remove them."""
    text = (ROOT / "jobs/emulate/hosts.toml").read_text(encoding="utf-8")
    results.mkdir(parents=True, exist_ok=True)
    path = results / "hosts.toml"
    text = text.partition("# Link bandwidths")[0]
    path.write_text(f"ranks_per_node = 1\n{text}", encoding="utf-8")
    count, rate = str(machine.ranks), f"{machine.bit_rate / 1e6:g}mbit"
    os.environ["DSGD_BENCH_HOSTS"] = "limits-"
    try:
        subprocess.run(
            [HOSTS_SCRIPT, "up", "-n", count, "--bandwidth", rate], check=True
        )
        launch = ["dsgd-bench", "run", "standard", "--nodes", count]
        run_seeds(machine, kinds, results, [*launch, "--machine", str(path)])
    finally:
        subprocess.run([HOSTS_SCRIPT, "down"], check=False)


def fit_delivery_rate(times: NDArray[np.float64], sent: NDArray[np.float64]) -> float:
    """Return the slope of a rank's acknowledged bytes, from its first sum on."""
    steps = np.flatnonzero(sent > 0)
    return float(np.polyfit(times[steps], np.cumsum(sent[steps]), 1)[0])


def read_rates(trace: Trace) -> Iterator[tuple[str, float]]:
    """Yield a run's gradients per second and, for DASGD, its complete sums."""
    kind, marked = trace.trial.algorithm.kind, marker_metrics(trace)
    if marked is None or marked.status == "damaged":
        raise SystemExit(f"{trace.path} is invalid: {marked and marked.reason}")
    yield kind, steady_throughput(trace) / BATCH
    if kind == "dasgd":
        ends = trace["start"] + trace["duration"]
        sent = sum(map(fit_delivery_rate, ends, trace["bytes_out"]))
        yield SUMS, sent / trace.model_bytes / (trace.trial.ranks - 1)


def measure(name: str, kinds: list[str], work: Path) -> Iterator[Row]:
    """Run one set-up, and yield its rows of the data file."""
    machine, results = SETUPS[name], work / name.replace(" ", "-")
    if machine.bit_rate:
        run_on_hosts(machine, kinds, results)
    else:
        launcher = ["mpiexec", "-n", str(machine.ranks)]
        run_seeds(machine, kinds, results, [*launcher, "dsgd-bench", "run", "standard"])
    yield from read_results(name, results)


def read_results(name: str, results: Path) -> Iterator[Row]:
    """Yield the rows of a set-up's finished runs."""
    limits = compute_limits(SETUPS[name])
    for trace in map(open_trace, results.glob("standard/*/trace.h5")):
        for row, rate in read_rates(trace):
            yield {
                "setup": name,
                "row": row,
                "seed": str(trace.trial.seed),
                "rate [1/s]": f"{rate:.4g}",
                "limit [1/s]": f"{limits[row][0]:.4g}",
            }


def limits_table() -> str:
    """Return the median share of its limit that each row reaches in each set-up."""
    data = read_rows(FILE)

    def format_share(row: str, setup: str) -> str:
        runs = [x for x in data if (x["row"], x["setup"]) == (row, setup)]
        shares = (float(x["rate [1/s]"]) / float(x["limit [1/s]"]) for x in runs)
        return f"{median(shares):.2f}"

    rows = (
        (
            f"`{row}`".replace(", delivered sums`", "`, delivered sums"),
            formula,
            *(format_share(row, setup) for setup in SETUPS),
        )
        for row, (_, formula) in compute_limits(SETUPS["2 hosts"]).items()
    )
    return markdown(("form", "limit", *SETUPS), rows)


def main() -> None:
    """Measure the named set-ups and forms, or all, and replace their stored rows."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("work", type=Path)
    parser.add_argument("setups", nargs="*", default=list(SETUPS))
    parser.add_argument("--forms", nargs="+", choices=FORMS, default=list(FORMS))
    options = parser.parse_args()
    measured = [
        row
        for name in options.setups
        for row in measure(name, options.forms, options.work)
    ]
    replaced = {(row["setup"], row["row"]) for row in measured}
    rows = read_rows(FILE) if (DATA / FILE).exists() else []
    rows = [row for row in rows if (row["setup"], row["row"]) not in replaced]
    rows += measured
    with (DATA / FILE).open("w", encoding="utf-8") as file:
        writer = csv.DictWriter(file, list(rows[0]), lineterminator="\n")
        writer.writeheader()
        writer.writerows(sorted(rows, key=lambda row: tuple(row.values())))


if __name__ == "__main__":
    main()
