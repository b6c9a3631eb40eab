"""Every module of the release, and each of its top-level names, can be imported."""

import importlib
import json
from pathlib import Path

RELEASED = json.loads(Path(__file__).with_name("released_modules.json").read_text())

NEEDS_CUPY = (
    "dsgd_bench.arrays.cuda",
    "dsgd_bench.arrays.memory",
    "dsgd_bench.fabric.gpu.",
)
NEEDS_TORCH = ("dsgd_bench.problems.torch_", "dsgd_bench.bench.torch_")

REMOVED = {
    "bench.flags": ["SIZE", "UNITS"],
    "cli.display": ["state"],
    "config.pinning": ["LINES"],
    "fabric.virtual.cables": ["LINE"],
    "fabric.virtual.changes": ["LINE"],
    "probe.tables": ["QUESTION"],
    "problems.mlp": ["CHUNK"],
    "report.loss_figure": ["LOG_RANGE"],
    "slowdowns.recorded": ["LINE", "MOST"],
    "trial.evaluation": [
        *("FEWER", "LEAST", "OWN", "PASSES", "SHARE", "WORKERS", "chosen", "extent")
    ],
    "trial.run": ["FIRST_DISTANCE"],
    "trial.snapshots": ["Sample"],
}
"""Internals of code that no longer exists. No document or template used them."""


def test_released_modules_keep_their_names():
    missing = {}
    for path, names in RELEASED.items():
        if not path.startswith(NEEDS_CUPY + NEEDS_TORCH):
            module = importlib.import_module(path)
            if lost := [name for name in names if not hasattr(module, name)]:
                missing[path.removeprefix("dsgd_bench.")] = lost
    assert missing == REMOVED
