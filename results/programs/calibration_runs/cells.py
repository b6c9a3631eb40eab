"""The throughput and the marked gradients of a schedule in the standard benchmark."""

import tempfile
import tomllib
from typing import Any

from result_files import ROOT

import dsgd_bench as db
from calibration_runs.schedules import CONDITIONS, FORMS, Schedule

BUCKETED, BALANCED = {"kind": "allreduce-bucketed", "buckets": 8}, "allreduce-balanced"

SECONDS = 12.0
"""A trial's first length; longer than the benchmark's, because there are no repeats."""


def simulate_form(
    cell: Schedule, form: dict[str, Any], seconds: float = SECONDS
) -> dict[str, Any]:
    """Return the figures of one form of a cell's algorithm."""
    tables = tomllib.loads((ROOT / "configs/standard.toml").read_text(encoding="utf-8"))
    del tables["exclude"]
    tables |= {"algorithm": form, "slowdown": CONDITIONS[cell.condition]}
    tables["study"] = {"ranks": cell.nodes, "budget": {"seconds": seconds}}
    # As in the training runs, updates take no time, and no algorithm is omitted.
    del tables["size"]["medium"]["emulated"]["compute"]["update"]
    tables["benchmark"] |= {"round_seconds": 60.0, "config_seconds": 600.0}
    with tempfile.TemporaryDirectory() as folder:
        results = db.simulate(
            tables, profile=cell.network, results=folder, progress=False
        )
        (run,) = results.report.studies[0].rows
    if run.marked and run.marked.status != "valid" and seconds < 8 * SECONDS:
        return simulate_form(cell, form, 2 * seconds)
    if run.marked is None or run.marked.status != "valid":
        raise SystemExit(f"{cell} has no valid marked gradients: {run.marked}")
    return {
        **cell._asdict(),
        "workers": run.trial.workers,
        "samples_per_second": round(run.times.samples_per_second or 0.0, 1),
        "unseen": round(run.marked.unseen or 0.0, 3),
        "spread": round(run.marked.spread or 0.0, 4),
    }


def simulate_cell(cell: Schedule) -> dict[str, Any]:
    """Return the figures of a cell; for all-reduce, those of its faster form."""
    forms = [BUCKETED if cell.algorithm == "allreduce" else FORMS[cell.algorithm]]
    if (cell.algorithm, cell.condition) == ("allreduce", "slow rank"):
        forms.append({"kind": BALANCED})
    rows = (simulate_form(cell, form) for form in forms)
    return max(rows, key=lambda row: row["samples_per_second"])
