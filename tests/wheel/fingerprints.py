"""Simulate every algorithm over several networks; print a hash of each trace.

    python fingerprints.py

The first line is the file that the simulator was loaded from.
"""

import hashlib
from pathlib import Path
from typing import Any

import h5py

import dsgd_bench as db
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.fabric.virtual import scheduler

NETWORKS: dict[str, dict[str, Any]] = {
    "ports": {
        "model": "ports",
        "progress": "thread",
        "background": {"share": 0.5, "probability": 0.5, "period": 0.01},
    },
    "flows": {
        "duplex": 1.7,
        "crowded": 0.9,
        "cpu_rate": 50e9,
        "update": {
            "rate": 80e9,
            "busy_rate": 50e9,
            "codecs": {"bfloat16": {"encode": 20e9, "decode": 30e9}},
        },
        "topology": {"kind": "two-level", "group": 2, "oversubscription": 2.0},
    },
    "nodes": {"ranks_per_node": 2, "progress": "none"},
}


def study(network: dict[str, Any]) -> db.Study:
    times = {"seconds": 0.01, "distribution": "lognormal", "variation": 0.2}
    return db.read_study(
        {
            "study": {"ranks": 6, "budget": {"steps": 10}},
            "problem": {"kind": "quadratic"},
            "optimizer": {"lr": 0.1},
            "algorithm": [{"kind": list(ALGORITHMS)}],
            "compute": {"mode": "emulated", **times},
            "slowdown": {"kind": "constant", "ranks": [1], "factor": 3},
            "measure": {"copies": 3},
            "network": {"preset": "ethernet-10", "wire_bytes": 5_000_000, **network},
        }
    )


def fingerprint(path: Path) -> str:
    with h5py.File(path) as file:
        numbers = [each[()] for each in file.values()]
    return hashlib.sha256(b"".join(each.tobytes() for each in numbers)).hexdigest()


if __name__ == "__main__":
    for name, network in NETWORKS.items():
        db.simulate(study(network), results=name)
    print(scheduler.__file__)
    for path in sorted(Path().rglob("trace.h5")):
        print(path, fingerprint(path))
