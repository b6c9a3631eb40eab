"""The study configs/failures.toml: its data file, its figure, and a check on MPI.

    python results/programs/failures.py simulate|mpi WORK

``simulate`` tunes and simulates the study. ``mpi`` runs its spot instances on MPI and
in the simulator: untuned, to an easier target, and slower, so that 8 ranks fit 2 cores.

Every algorithm has the best of ten settings, chosen without failures on other seeds,
and runs on three seeds. OD-SGD's server takes one rank, and never fails. Roll-back
always has a spare node. The runs last a few hundred steps, so they show the cost of
recovery, and not the samples of a long run. For a long run at Llama 3's rate, Daly's
formula gives roll-back a goodput of 90 %, and the Llama 3 report states more than 90 %.
"""

import csv
import os
import shutil
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Any

from result_files import DATA, FIGURES, ROOT, Row, markdown, read_rows

import dsgd_bench as db
from dsgd_bench.analysis.metrics.goodput import PARTS
from dsgd_bench.analysis.metrics.run_record import failure_count
from dsgd_bench.analysis.winners import run_seconds

STUDY = ROOT / "configs" / "failures.toml"
FILE, MPI_FILE = "reference/failures.csv", "reference/failures-mpi.csv"

CONDITIONS = {0: "no failures", 89000: "Llama 3's rate", 7200: "spot instances"}
"""The name of each [[failures]] table, by its ``mean_seconds``."""

MPI_SECONDS, MPI_TARGET_LOSS = 20.0, 0.4

SLOWER = 4
"""Factor by which the check on MPI stretches all times."""


def run_rows(results: db.Results) -> Iterator[Row]:
    """Yield one row per run."""
    for run in (run for study in results.report.studies for run in study.rows):
        shares = run.failures.shares if run.failures else {}
        mean_seconds = run.trial.factors.get("failures.mean_seconds", 0)
        yield {
            "fabric": run.fabric,
            "condition": CONDITIONS[mean_seconds],
            "algorithm": run.trial.label,
            "seed": str(run.trial.seed),
            "time_to_target": f"{run_seconds(run):.4g}",
            "time_per_epoch": f"{run.times.per_epoch:.4g}",
            "failures": str(failure_count(run) or 0),
            **{part: f"{shares[part]:.4f}" if shares else "" for part in PARTS},
        }


def write(name: str, rows: list[Row]) -> None:
    """Write a data file."""
    with (DATA / name).open("w", encoding="utf-8") as file:
        writer = csv.DictWriter(file, list(rows[0]), lineterminator="\n")
        writer.writeheader()
        writer.writerows(rows)


def simulate(work: Path) -> None:
    """Write the data file and the figure of the tuned study."""
    jobs = len(os.sched_getaffinity(0))
    tuned = db.tune(STUDY, out=work / "failures-tuned.toml", results=work, jobs=jobs)
    results = db.simulate(tuned, results=work, jobs=jobs)
    write(FILE, list(run_rows(results)))
    results.report.draw(work, "failures")
    (figure,) = work.glob("figures/*-failures.png")
    shutil.copy(figure, FIGURES / "failures.png")


def spot_study() -> dict[str, Any]:
    """Return the tables of the check on MPI; roll-back would run nothing new."""
    tables = tomllib.loads(STUDY.read_text(encoding="utf-8"))
    spot, seconds = tables["failures"][-1], tables["compute"]["seconds"]
    del spot["restart_seconds"], spot["checkpoint_seconds"]
    return {name: tables[name] for name in ("problem", "optimizer")} | {
        "study": tables["study"] | {"budget": {"seconds": MPI_SECONDS}},
        "algorithm": {"kind": ["allreduce", "adpsgd"]},
        "compute": {
            "mode": "emulated",
            "seconds": seconds * SLOWER,
            "update": tables["compute"]["update"],
        },
        "failures": spot | {"time_compression": spot["time_compression"] / SLOWER},
        "measure": {"target": {"loss": MPI_TARGET_LOSS}, "average_window": 0},
    }


def compare_with_mpi(work: Path) -> None:
    """Write the data file of the check on MPI."""
    measured = db.run(spot_study(), results=work / "mpi")
    simulated = db.simulate(spot_study(), results=work / "simulated")
    write(MPI_FILE, [*run_rows(measured), *run_rows(simulated)])


def grouped(name: str, *keys: str) -> dict[tuple[str, ...], list[Row]]:
    """Return the runs of a data file by the values of some columns."""
    groups: dict[tuple[str, ...], list[Row]] = {}
    for row in read_rows(name):
        groups.setdefault(tuple(row[key] for key in keys), []).append(row)
    return groups


def values(runs: list[Row], column: str) -> list[float]:
    """Return a column of some runs."""
    return [float(run[column]) for run in runs]


def failures_mpi_table() -> str:
    """Return the medians on MPI, each with the error of the simulator."""
    groups = grouped(MPI_FILE, "algorithm", "fabric")
    columns = "time_to_target", "time_per_epoch", "goodput"

    def cell(name: str, column: str) -> str:
        real, virtual = (
            median(values(groups[name, fabric], column))
            for fabric in ("mpi", "virtual")
        )
        return f"{real:.3g} ({100 * (virtual / real - 1):+.1f} %)"

    rows = (
        [f"`{name}`", *(cell(name, column) for column in columns)]
        for name in sorted({name for name, _ in groups})
    )
    return markdown(("algorithm", "time to target [s]", "epoch [s]", "goodput"), rows)


TABLES = (failures_mpi_table,)

if __name__ == "__main__":
    {"simulate": simulate, "mpi": compare_with_mpi}[sys.argv[1]](Path(sys.argv[2]))
