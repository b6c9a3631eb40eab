"""Record the shipped sweep: its FOM lines, some trials, a copy, and two bundles.

Run it like ``record_data.py``, with the name of the fixture as its argument.
"""

import json
import shutil
import sys
from pathlib import Path

import dsgd_bench
from dsgd_bench.config.identity import trial_id
from tests.integration.compat import record_data, standard_results

SWEEP = ["simulate", "sweep", "--set=study.ranks=2,4", "-j", "1"]
PART = [
    *("simulate", "sweep", "--set=study.ranks=4", "-j", "1"),
    '--set=slowdown=[{kind="constant", ranks=[0], factor=10}]',
    "--set=algorithm.kind=allreduce,allreduce-balanced,adpsgd",
]
STANDARD = [
    *("simulate", "standard", "-j", "1"),
    *standard_results.WHOLE_SIMULATED,
    *standard_results.ROWS,
    *standard_results.UNDISTURBED,
]


def describe_copy():
    """Return the learning rate of each trial of the copied study, by its id."""
    trials = dsgd_bench.read_study("copy.toml").trials
    return {trial_id(trial): trial.optimizer.lr for trial in trials}


if __name__ == "__main__":
    record_data.run("new", "study", "copy.toml", "--from", "sweep")
    Path("copy.json").write_text(json.dumps(describe_copy(), indent=1))
    record_data.keep_figures("sweep", record_data.run(*SWEEP))
    record_data.run(*STANDARD)
    record_data.record_bundle("standard.tar.gz", "results/standard")
    shutil.rmtree("results")  # all traces would take megabytes
    record_data.run(*PART)
    record_data.record_bundle("sweep.tar.gz", "results/sweep")
    record_data.pack(sys.argv[1])
