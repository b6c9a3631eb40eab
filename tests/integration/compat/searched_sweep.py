"""Record the sweep of 0.9.0: its names and columns, a copy, and a table's pilot.

Run it like ``record_data.py``, with the name of the fixture as its argument.
"""

import json
import shutil
import sys
from pathlib import Path

import numpy as np

import dsgd_bench
from dsgd_bench.analysis.aggregation import run_without_trace
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.networks import with_simulated_network
from dsgd_bench.report.export.fom import fom_lines
from dsgd_bench.report.export.setting_columns import names_by_release
from tests.integration.compat import record_data

RESNET = "compute.parameters=25600000 compute.seconds=0.087"

OVERRIDES = (
    "",
    "large_messages.throttled=true",
    RESNET,
    f"{RESNET} study.ranks=4,16",
    "compute.parameters=200000 study.ranks=2",
    "study.ranks=1,3,16",
    "study.ranks=4 optimizer.lr=0.2",
    "study.ranks=4,16 optimizer.momentum=0",
    "study.ranks=4 study.budget.epochs=12",
    "study.ranks=4 measure.target.loss=0.2",
    "study.ranks=4 optimizer.weight_decay=0.001",
    "study.ranks=4 optimizer.kind=adamw optimizer.lr=0.01 measure.target.loss=0.2",
    "study.ranks=4 benchmark.add=['dpsgd']",
    "algorithm.kind=sgp",
)

TWO_RANKS = ("--set=study.ranks=2", "-j", "1")
COMMANDS = {
    "plain": ("simulate", "sweep", *TWO_RANKS),
    "sized": (
        *("simulate", "sweep", *TWO_RANKS, "--set=slowdown.kind=none"),
        *("--parameters=25.6M", "--gradient-time=87ms"),
    ),
}
ONE_CELL = (*TWO_RANKS, "--set=slowdown.kind=none", "--set=algorithm.kind=adpsgd")


def list_studies(name, overrides):
    """Return a study as it runs on MPI, and as it is simulated."""
    study = dsgd_bench.read_study(name, overrides.split())
    return study, with_simulated_network(study)


def list_ids(overrides):
    studies = list_studies("copy.toml", overrides)
    return [list(map(trial_id, study.trials)) for study in studies]


def describe_names(study):
    """Return the FOM names of a study's trials, and the columns of their settings."""
    runs = [
        run_without_trace(trial, study="sweep", status="missed", reason="")
        for trial in study.trials
    ]
    names = [line.split()[1] for line in fom_lines(runs, [], [])]
    times = sorted(name for name in names if name.startswith("time_to_target["))
    return {"fom": times, "columns": names_by_release(runs)}


def record_pilot():
    inputs = np.random.default_rng(0).normal(size=(600, 4))
    labels = np.where(inputs[:, 0] * inputs[:, 1] + inputs[:, 2] > 0, "yes", "no")
    rows = np.column_stack([inputs.round(2), labels])
    np.savetxt("table.csv", rows, "%s", ",", header="a,b,c,d,class", comments="")
    text = Path("copy.toml").read_text()
    Path("table.toml").write_text(text.replace('data = "digits"', 'file = "table.csv"'))
    record_data.run("simulate", "table.toml", *ONE_CELL)


if __name__ == "__main__":
    record_data.run("new", "study", "copy.toml", "--from", "sweep")
    recorded = {
        overrides: {
            "ids": list_ids(overrides),
            "names": list(map(describe_names, list_studies("sweep", overrides))),
        }
        for overrides in OVERRIDES
    }
    Path("overrides.json").write_text(json.dumps(recorded, indent=1))
    record_pilot()
    for name, command in COMMANDS.items():
        record_data.keep_figures(name, record_data.run(*command, f"--results={name}"))
        shutil.copy(f"{name}/sweep/summary.csv", f"{name}.csv")
    shutil.rmtree("plain")  # its traces would take megabytes
    record_data.pack(sys.argv[1])
