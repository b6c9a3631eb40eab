"""Record the sweep of 0.11.0: its three protocols' trials, and a workload's folder.

Run it like ``record_data.py``, with the name of the fixture as its argument. It needs
PyTorch, and ``sweep-0.9.0`` for a copy of the first protocol.
"""

import json
import shutil
import sys
import tempfile
from pathlib import Path

from dsgd_bench import read_study
from dsgd_bench.config.identity import trial_id
from tests.integration.compat import record_data
from tests.integration.compat.edited_sweeps import describe_plan
from tests.integration.compat.released_data import unpack
from tests.integration.compat.searched_sweep import RESNET

DILUTED = (
    "problem.kind=diluted-digits problem.critical_batch=3200 problem.model_batch=32"
)
PLANS = (
    ("first.toml", ""),
    ("first.toml", f"{RESNET} study.ranks=4,16"),
    ("sweep", ""),
    ("sweep", "large_messages.throttled=true"),
    ("sweep", f"{RESNET} study.ranks=3,16 forms.probe=true"),
    ("sweep", "study.ranks=4 compute.mode=measured compute.device=cuda"),
    ("sweep", DILUTED),
    ("sweep", f"{DILUTED} {RESNET} study.ranks=16,64"),
    ("sweep-large", "problem.data=generated problem.samples=50000"),
)
"""Studies and overrides of versions 1, 2 and 3 of the protocol."""

WORKLOAD = (
    *("sweep", "--workload=workload.py:make", "--optimizer=adamw", "--batch=8"),
    *("--gradient-time=2ms", "--algorithms=sgp", "--slowdowns=none"),
    "--set=study.ranks=2",
)
"""A sweep whose pilot is stored, with finished trials and with a queued job."""


def describe_trials(name, overrides):
    if "cuda" in overrides or name == "sweep-large":  # the simulator has no GPUs
        return [
            {"ids": list(map(trial_id, read_study(name, overrides.split()).trials))}
        ]
    return describe_plan(name, overrides)


def record(fixture):
    with tempfile.TemporaryDirectory() as folder:
        shutil.copy(unpack("sweep-0.9.0", Path(folder)) / "copy.toml", "first.toml")
    plans = {" ".join(plan): describe_trials(*plan) for plan in PLANS}
    Path("plans.json").write_text(json.dumps(plans, indent=1))
    record_data.run("new", "workload", "workload.py")
    record_data.keep_figures("workload", record_data.run("simulate", *WORKLOAD))
    record_data.record_job(
        "submit", *WORKLOAD, "--machine=slurm-cpu", "--results=queued"
    )
    record_data.pack(fixture)


if __name__ == "__main__":
    record(sys.argv[1])
