"""Simulated against published steps of DDP, at the nominal and the real link rate.

python results/programs/ddp_steps.py

Each step is simulated as ``allreduce-bucketed``, whose gradient time is the measured
step on one GPU. At the nominal rate, the error is largest for small batches on many
GPUs, where the transfer dominates.

The nominal rate is 50 Gbit/s. The estimated rates are 4.95 Gbit/s with one GPU per
node, and 2.91 Gbit/s with four. Each comes from one further step of ResNet-50 on 8
nodes, which is not among the 30.
"""

import csv
from collections.abc import Iterator
from tempfile import TemporaryDirectory

from result_files import DATA, Row, read_rows

import dsgd_bench as db

PUBLISHED, FILE = "reference/published-ddp-steps.csv", "reference/ddp-steps.csv"

NOMINAL_BIT_RATE = 50e9
RATES = "nominal", "estimated"

SHARE_BEFORE_TRANSFER = 0.4
"""Share of the gradient time that passes before the first bucket can be sent."""


def estimate_bit_rate(step: Row) -> float:
    """Return a node's link rate by the formula that the manual gives its readers."""
    nodes = int(step["nodes"])
    bits = 2 * (nodes - 1) / nodes * 8 * int(step["gradient_bytes"])
    before_transfer = SHARE_BEFORE_TRANSFER * float(step["one_gpu_step_s"])
    return bits / (float(step["measured_step_s"]) - before_transfer)


def simulate_step(step: Row, bit_rate: float) -> float:
    """Return the seconds of a step of bucketed all-reduce in a published job."""
    gpus_per_node = int(step["gpus_per_node"])
    ranks = int(step["nodes"]) * gpus_per_node
    study = {
        "study": {"ranks": ranks, "budget": {"steps": 2}},
        "problem": {"kind": "message", "dimension": 256, "layers": 8, "batch": 1},
        "algorithm": {"kind": "allreduce-bucketed", "buckets": 8},
        "compute": {"mode": "emulated", "seconds": float(step["one_gpu_step_s"])},
        "measure": {"snapshots": 3},
        "network": {
            "preset": "ethernet-25",
            "ranks_per_node": gpus_per_node,
            "wire_bytes": int(step["gradient_bytes"]),
            "inter_node": {"bandwidth": bit_rate},
        },
    }
    with TemporaryDirectory() as folder:
        results = db.simulate(study, results=folder, progress=False)
        return ranks / float(results.trials["samples_per_second"][0])


def compare_steps() -> Iterator[Row]:
    """Yield the rows of `FILE`: each step that gave no link rate, at both `RATES`."""
    steps = read_rows(PUBLISHED)
    estimates = {
        step["gpus_per_node"]: estimate_bit_rate(step)
        for step in steps
        if step["use"] == "link rate"
    }
    for step in steps:
        if step["use"] != "test":
            continue
        bit_rates = NOMINAL_BIT_RATE, estimates[step["gpus_per_node"]]
        for name, bit_rate in zip(RATES, bit_rates, strict=True):
            yield {
                "model": step["model"],
                "batch": step["batch"],
                "layout": f"{step['nodes']} x {step['gpus_per_node']}",
                "rate": name,
                "gbit_per_s": f"{bit_rate / 1e9:.3g}",
                "measured_s": step["measured_step_s"],
                "simulated_s": f"{simulate_step(step, bit_rate):.4g}",
            }


def compute_error(row: Row) -> float:
    """Return the relative error of a simulated step."""
    return float(row["simulated_s"]) / float(row["measured_s"]) - 1


def read_errors(rate: str) -> list[float]:
    """Return the stored errors at one of the `RATES`."""
    return [compute_error(row) for row in read_rows(FILE) if row["rate"] == rate]


if __name__ == "__main__":
    compared = list(compare_steps())
    with (DATA / FILE).open("w", encoding="utf-8") as file:
        writer = csv.DictWriter(file, list(compared[0]), lineterminator="\n")
        writer.writeheader()
        writer.writerows(compared)
