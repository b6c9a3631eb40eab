"""The accuracy of ballast and of throttled links.

    python results/programs/large_messages.py [PART ...]

``ballast`` times steps with ballast and with a real model of its size on four emulated
hosts, and needs root. ``software`` times steps on throttled links and in the simulator,
and ``full-size`` does so with ten times the bytes and the gradient time.
The program resumes from build/large-messages.
"""

import argparse
import csv
import math
import os
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import Any

from result_files import DATA, ROOT, Row, markdown, read_rows

from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.config.to_toml import format_value
from dsgd_bench.trace.reader import open_trace

WORK = ROOT / "build" / "large-messages"
HOSTS_SCRIPT = str(ROOT / "jobs/emulate/hosts.sh")

HOSTS, REPEATS = 4, 3

LINK_MEGABITS = 40

REAL_HIDDEN = [128] * 16
"""The real model, whose many equal layers can overlap as the ballast's do."""

FORMS: dict[str, dict[str, Any]] = {
    "all-reduce": {"kind": "allreduce-bucketed", "buckets": 8},
    "AD-PSGD": {"kind": "adpsgd-shared"},
    "DASGD": {"kind": "dasgd"},
    "SGP": {"kind": "osgp"},
    "OD-SGD": {"kind": "odsgd-colocated", "warmup": 0},
}

TO_TARGET, PER_STEP = "time_to_target [s]", "time_per_step [s]"


@contextmanager
def emulated_hosts(megabits: int) -> Iterator[str]:
    """Create the hosts for a block, and yield the option that selects them."""
    text = (ROOT / "jobs/emulate/hosts.toml").read_text(encoding="utf-8")
    machine = WORK / "hosts.toml"  # the suite is not told the rate
    machine.write_text(text.partition("# Link bandwidths")[0], encoding="utf-8")
    os.environ["DSGD_BENCH_HOSTS"] = "messages-"
    try:
        options = "-n", str(HOSTS), "--bandwidth", f"{megabits}mbit"
        subprocess.run([HOSTS_SCRIPT, "up", *options], check=True)
        yield f"--machine={machine}"
    finally:
        subprocess.run([HOSTS_SCRIPT, "down"], check=False)


def run_setup(setup: str, *arguments: str | Path) -> list[Row]:
    """Run or resume a command, keep its answer, and return a row for each trial."""
    folder = WORK / setup.replace(" ", "-").replace("/", "")
    command = [sys.executable, "-m", "dsgd_bench", *arguments, "--results", folder]
    command.append(f"--set=study.repeats={REPEATS}")
    with folder.with_suffix(".txt").open("w", encoding="utf-8") as answer:
        process = subprocess.run(command, cwd=ROOT, stdout=answer, check=False)
    if process.returncode:
        raise SystemExit(f"{setup} failed: see {answer.name}")
    runs = [summarize(open_trace(path)) for path in folder.glob("*/*/trace.h5")]
    rows = [
        {
            "setup": setup,
            "ranks": str(run.trial.ranks),
            "algorithm": run.trial.algorithm,
            "accumulation": str(run.trial.accumulation),
            "seed": str(run.trial.seed),
            TO_TARGET: f"{run.target.seconds or math.inf:.4g}",
            PER_STEP: f"{run.times.per_step or math.nan:.4g}",
            "bytes_per_gradient [byte]": f"{run.traffic.bytes_out:.0f}",
        }
        for run in runs
    ]
    return sorted(rows, key=lambda row: list(row.values()))


def write_study(name: str, hidden: list[int], **tables: dict[str, Any]) -> Path:
    """Write a study of the `FORMS` in 16 bits, without a target."""
    study = tables | {
        "problem": {"kind": "mlp", "data": "digits", "hidden": hidden, "batch": 4},
        "optimizer": {"lr": 0.01, "momentum": 0.5},
        "compute": {"mode": "emulated", "update": "added"} | tables["compute"],
        "algorithm": [x | {"communication_dtype": "bfloat16"} for x in FORMS.values()],
        "measure": {"snapshots": 3, "sample": 64},
    }
    lines = [f"{key} = {format_value(table)}\n" for key, table in study.items()]
    path = WORK / f"{name}.toml"
    path.write_text("".join(lines), encoding="utf-8")
    return path


def measure_ballast() -> Iterator[Row]:
    """Time the steps of a real model, and of a small one with ballast of its size."""
    widths = [64, *REAL_HIDDEN, 10]
    size = sum((inputs + 1) * outputs for inputs, outputs in pairwise(widths))
    study = {"ranks": HOSTS, "budget": {"steps": 12}}
    with emulated_hosts(LINK_MEGABITS) as machine:
        for setup, hidden, parameters in (
            ("real", REAL_HIDDEN, 0),
            ("ballast", [32], size),
        ):
            compute = {"seconds": 0.1, "parameters": parameters}
            path = write_study(setup, hidden, study=study, compute=compute)
            yield from run_setup(setup, "run", path, machine)


def measure_software() -> Iterator[Row]:
    """Time steps of the sweep's large messages on throttled links, and simulated."""
    path = write_study(
        "throttled",
        [32],
        study={"ranks": [4, 8], "budget": {"steps": 60}},
        compute={"seconds": 0.0087, "parameters": 2_560_000},
        slowdown={"links": {"bandwidth": 2.5e9}},
    )
    yield from run_setup("simulated", "simulate", path)
    yield from run_setup("software", "run", path)


def measure_full_size() -> Iterator[Row]:
    """Time steps of ResNet-50's length, in which shared cores matter less."""
    path = write_study(
        "full-size",
        [32],
        study={"ranks": 8, "budget": {"steps": 16}},
        compute={"seconds": 0.087, "parameters": 25_600_000},
        slowdown={"links": {"bandwidth": 2.5e9}},
    )
    yield from run_setup("simulated full-size", "simulate", path)
    yield from run_setup("full-size", "run", path)


PARTS = {
    "software": measure_software,
    "full-size": measure_full_size,
    "ballast": measure_ballast,
}


def data_file(part: str) -> str:
    """Return the name of a part's data file."""
    return f"reference/large-messages-{part}.csv"


def read_medians(part: str, column: str, by: str, **where: str) -> dict[str, float]:
    """Return the medians of the selected runs, for each value of the column `by`."""
    values = defaultdict(list)
    for row in read_rows(data_file(part)):
        if where.items() <= row.items():
            values[row[by]].append(float(row[column]))
    return {key: median(repeats) for key, repeats in values.items()}


STEP_COMPARISONS = {
    "padding, 4 hosts": ("ballast", "real", "4"),
    "throttled links, 4 ranks": ("software", "simulated", "4"),
    "throttled links, 8 ranks": ("software", "simulated", "8"),
    "the same at full size": ("full-size", "simulated full-size", "8"),
}
"""Heading -> the part, the setup that it is compared with, and the ranks."""


def emulated_steps_table() -> str:
    """Return the step time of each emulation over that of its reference."""
    rows = []
    for name, form in FORMS.items():
        cells = [name]
        for part, reference, ranks in STEP_COMPARISONS.values():
            where = {"algorithm": form["kind"], "ranks": ranks}
            seconds = read_medians(part, PER_STEP, "setup", **where)
            cells.append(f"{seconds[part] / seconds[reference]:.2f}")
        rows.append(cells)
    return markdown(["step time / reference", *STEP_COMPARISONS], rows)


TABLES = (emulated_steps_table,)


def main() -> None:
    """Measure the given parts, and write their data files."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", default=list(PARTS))
    parts = parser.parse_args().parts
    if not set(parts) <= PARTS.keys():
        parser.error(f"choose parts from {', '.join(PARTS)}")
    WORK.mkdir(parents=True, exist_ok=True)
    os.environ["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    for part in parts:
        rows = list(PARTS[part]())
        with (DATA / data_file(part)).open("w", encoding="utf-8", newline="") as file:
            writer = csv.DictWriter(file, list(rows[0]), lineterminator="\n")
            writer.writeheader()
            writer.writerows(rows)


if __name__ == "__main__":
    main()
