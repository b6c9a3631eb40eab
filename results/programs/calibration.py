"""Calibrate the law for sample factors; run it with ``make results PARTS=calibration``.

Six workloads are tuned under the simulated schedules of the standard benchmark. The
program resumes from build/calibration; delete that folder to measure again. It ends by
printing its fit, for comparison with ``dsgd_bench/tools/standard/hours/law.py``.

Every algorithm had the same search for the learning rate, the momentum (0 or 0.9) and
the length of a linear decay. A result is the median over three orders of the samples.
Each order uses the setting that was best on the other two. Cells with equal or similar
statistics share their runs. Each workload's critical batch comes from its own
all-reduce runs.

The intervals come from the errors with one workload left out, and a factor's interval
also includes the scatter of single runs.

Two workloads are images, two are text and two are generated. The networks are
``infiniband-100`` and ``ethernet-10``. Runs end at four times all-reduce's samples,
which DASGD mostly exceeds on 16 and 32 Ethernet nodes. The worst regret is DASGD's on a
regression that depends strongly on momentum, where OD-SGD also needs more than twice
its prediction. ResNet-50's critical batch is that of 1,470 workers, twelve times the
largest here.

The sample factors of published runs are inferred from gaps in accuracy or loss, and
three runs are from a secondary source. For ResNet-50, the curves of NVIDIA and FFCV
equate one point with a factor of 1.4 to 2.2.
"""

import csv
import shutil
import warnings
from collections.abc import Sequence
from pathlib import Path
from statistics import geometric_mean
from typing import Any

import numpy as np
from calibration_runs import fit, schedules
from calibration_runs.schedules import Schedule, get_schedule
from result_files import DATA, ROOT, markdown, read_rows

from dsgd_bench.tools.standard.hours import law

RUNS, CELLS = "calibration-runs.csv", "calibration-cells.csv"
PROGRESS = ROOT / "build" / "calibration"

ACCEPTABLE_REGRET = 1.15

PUBLISHED_CLASSES = {
    "mixing": "gossip on ResNet-50, spread below 2",
    "adam": "gossip with Adam on language models",
    "delay": "late gradients on Inception",
    "slow mixing": "rings and Local SGD, spread above 4",
    "adam, equal models": "AdamW updates averaged in every step",
}


def read_outcomes() -> dict[str, fit.Outcomes]:
    """Return the outcomes of each workload in the shipped data."""
    return fit.join_outcomes(
        *(read_rows(f"reference/{name}") for name in (RUNS, CELLS))
    )


def fit_constants() -> law.Calibration:
    """Return the constants that the shipped data give."""
    return fit.fit_law(list(read_outcomes().values()))


def law_constants() -> str:
    """Tabulate the weights of the law with their ranges."""
    fitted = np.exp(list(map(fit.fit_workload, read_outcomes().values()))).T
    names, weights = ("`a`, delay", "`b`, spread"), law.CALIBRATION[:2]
    return markdown(
        (
            "weight",
            "value",
            "range over the six workloads",
            "interval for a new workload",
        ),
        (
            (
                name,
                f"{weight.value:.2f}",
                f"{own.min():.2f} to {own.max():.2f}",
                f"{weight.low:.2g} to {weight.high:.2g}",
            )
            for name, weight, own in zip(names, weights, fitted, strict=True)
        ),
    )


def _describe_validation(found: fit.Validation) -> list[str]:
    acceptable = sum(regret <= ACCEPTABLE_REGRET for regret in found.losses)
    return [
        f"{acceptable} of {len(found.losses)}",
        f"{max(found.losses):.2f}",
        f"{max(found.throughput_losses):.2f}",
        f"{len(found.sole_losses)} ({max(found.sole_losses, default=1):.2f})",
        f"{sum(found.covered)} of {len(found.covered)}",
    ]


def law_validation() -> str:
    """Summarize the predictions for each workload by the law that the others give."""
    outcomes = read_outcomes()
    validations = fit.cross_validate(outcomes)
    columns = zip(*validations.values(), strict=True)
    total = fit.Validation(
        *([x for part in column for x in part] for column in columns)
    )
    header = (
        f"cells with a regret up to {ACCEPTABLE_REGRET}",
        "worst regret",
        "worst regret if chosen by throughput",
        "cells without a tie (worst regret)",
        "sample factors in their intervals",
    )
    return markdown(header, [_describe_validation(total)])


def law_published() -> str:
    """Tabulate the sample factors of published large runs against the law's."""
    table, runs = [], read_rows("reference/large-runs.csv")
    for group, title in PUBLISHED_CLASSES.items():
        own = [run for run in runs if run["group"] == group]
        ratios, covered = [], 0
        for run in own:
            workers = int(run["workers"])
            share = float(run["batch_per_worker"]) / float(run["critical_batch"])
            marks = float(run["unseen"]), float(run["spread"])
            predicted = law.evaluate_law(law.CALIBRATION, workers, *marks, share)
            implied = float(run["implied_factor"]) * (1 + workers * share)
            ratios.append(implied / predicted.value)
            covered += predicted.low <= implied <= predicted.high
        sources = len({run["source"] for run in own})
        table.append(
            (
                title,
                f"{len(own)} ({sources})",
                f"{geometric_mean(ratios):.2f}",
                str(covered),
            )
        )
    return markdown(
        ("class", "runs (sources)", "published / predicted", "in the interval"), table
    )


TABLES = law_constants, law_validation, law_published


def read_progress(path: Path) -> list[dict[str, str]]:
    """Return the rows that are finished."""
    text = path.read_text(encoding="utf-8") if path.exists() else ""
    return list(csv.DictReader(text.splitlines()))


def append_rows(path: Path, rows: Sequence[dict[str, Any]]) -> None:
    """Append rows to a CSV file."""
    with path.open("a", encoding="utf-8", newline="") as file:
        for row in rows:
            writer = csv.DictWriter(file, list(row), lineterminator="\n")
            if not file.tell():
                writer.writeheader()
            writer.writerow(row)


def measure() -> None:
    """Simulate the cells and tune the workloads, as far as that is still to be done."""
    from calibration_runs import cells, training

    def list_finished(name: str) -> dict[Schedule, dict[str, Any]]:
        return {get_schedule(row): row for row in read_progress(PROGRESS / name)}

    PROGRESS.mkdir(parents=True, exist_ok=True)
    for cell in schedules.list_cells():
        if cell not in list_finished(CELLS):
            append_rows(PROGRESS / CELLS, [cells.simulate_cell(cell)])
    warnings.simplefilter("ignore", RuntimeWarning)  # some learning rates diverge
    for schedule in schedules.list_trained():
        if schedule not in list_finished(RUNS):
            print("tuning", *schedule, flush=True)
            exact = {"workers": schedule.nodes, "unseen": 0, "spread": 0}
            row = list_finished(CELLS).get(schedule, schedule._asdict() | exact)
            earlier = read_progress(PROGRESS / RUNS)
            append_rows(PROGRESS / RUNS, training.train_workloads(row, earlier))
    for name in (RUNS, CELLS):
        shutil.copy(PROGRESS / name, DATA / "reference")


if __name__ == "__main__":
    measure()
    print(fit_constants())
