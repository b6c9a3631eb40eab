"""The large sweep's optimizer settings on a reduced problem, in the simulator.

    python results/programs/reduced_sweep.py FOLDER

A ResNet-8 of half the width trains on 10,240 images of Fashion-MNIST at 7 x 7 pixels,
without augmentation, to an accuracy of 75 % within 30 epochs. It is evaluated in every
epoch.

Trials that FOLDER already has are not repeated.
"""

import csv
import sys
import tomllib
from math import inf
from pathlib import Path
from statistics import median
from typing import Any

from result_files import DATA, ROOT, markdown, read_rows

import dsgd_bench
from dsgd_bench.analysis.display_names import name_kind

RESULTS = "reference/sweep-reduced.csv"
KINDS = ("allreduce", "adpsgd", "dasgd", "sgp", "odsgd-colocated")
RANKS, SEEDS, EPOCHS, ACCURACY = 16, 3, 30, 0.75

GRADIENT_SECONDS, MODEL_BYTES = 2.912e-3, 4 * 269_722
"""The full ResNet-20 on an H200; see results/gpu/h200-rates.csv."""


def reduce_study() -> dict[str, Any]:
    """Return the tables of the reduced study."""
    large = tomllib.loads((ROOT / "configs/sweep-large.toml").read_text("utf-8"))
    rows = []
    for table in large["algorithm"]:
        kinds = table["kind"] if isinstance(table["kind"], list) else [table["kind"]]
        rows += [table | {"kind": kind} for kind in kinds if kind in KINDS]
    return {
        "problem": {
            "kind": f"{Path(__file__).with_name('reduced_resnet.py')}:ReducedResNet",
            "batch": large["problem"]["batch"],
            "regularization": large["problem"]["regularization"],
        },
        "measure": large["measure"]
        | {"target": {"accuracy": ACCURACY}, "evaluate_every": 1},
        "study": {"ranks": RANKS, "repeats": SEEDS, "budget": {"epochs": EPOCHS}},
        "optimizer": large["optimizer"],
        "algorithm": rows,
        "compute": {
            "mode": "emulated",
            "seconds": GRADIENT_SECONDS,
            "distribution": "lognormal",
            "variation": 0.03,
        },
        "network": {
            "preset": "infiniband-200",
            "model": "ports",
            "wire_bytes": MODEL_BYTES,
        },
    }


def measure(folder: Path) -> None:
    """Simulate the study, and write the epochs of each trial to `RESULTS`."""
    dsgd_bench.simulate(dsgd_bench.read_study(reduce_study()), results=folder)
    rows = []
    for path in folder.glob("*/*/trace.h5"):
        trace = dsgd_bench.open_trace(path)
        first = trace.time_to_target
        samples = (first.sustained or first).samples if first else None
        needed = (samples or inf) / trace.epoch_samples
        trained = trace["moment_samples"][-1] / trace.epoch_samples
        kind, seed = trace.trial.algorithm.kind, trace.trial.seed
        rows.append((kind, seed, f"{needed:.0f}", f"{trained:.0f}"))
    with (DATA / RESULTS).open("w", encoding="utf-8", newline="") as file:
        writer = csv.writer(file, lineterminator="\n")
        writer.writerow(("algorithm", "seed", "epochs_to_target", "epochs_trained"))
        writer.writerows(sorted(rows))


def reduced_sweep() -> str:
    """Return the table of the median epochs."""
    lines = []
    for kind in KINDS:
        runs = [row for row in read_rows(RESULTS) if row["algorithm"] == kind]
        needed = [float(run["epochs_to_target"]) for run in runs]
        trained = [float(run["epochs_trained"]) for run in runs]
        reached = f"{len(runs) - needed.count(inf)} of {len(runs)}"
        lines.append(
            (name_kind(kind), reached, f"{median(needed):g}", f"{median(trained):g}")
        )
    header = "algorithm", "runs at the target", "epochs to the target", "epochs trained"
    return markdown(header, lines)


TABLES = (reduced_sweep,)

if __name__ == "__main__":
    measure(Path(sys.argv[1]))
