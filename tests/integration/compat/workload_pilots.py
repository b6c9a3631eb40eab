"""Record a workload's pilots: a finished one, an unfinished one, and a queued job.

Run it like ``record_data.py``, with the name of the fixture as its argument. It needs
PyTorch.
"""

import json
import shutil
import subprocess
import sys
import time
from pathlib import Path

from tests.integration.compat import record_data

WORKLOAD = (
    *("sweep", "--workload=workload.py:make", "--optimizer=adamw", "--batch=8"),
    *("--algorithms=sgp", "--slowdowns=none", "--set=study.ranks=2"),
    "--target-steps=40",
)
SIMULATE = ("simulate", *WORKLOAD, "--gradient-time=2ms", "-j", "1")
RUNS_BEFORE_STOP = 4


def list_trials(results):
    return sorted(path.parent.name for path in Path(results).glob("sweep/*/READY"))


def record_unfinished():
    """Stop a pilot, and return the trials to which this version resumes it."""
    command = [*record_data.COMMAND, *SIMULATE, "--results=unfinished"]
    runs = Path("unfinished/sweep/_pilot")
    with subprocess.Popen(command) as process:
        while len(list(runs.glob("*/READY"))) < RUNS_BEFORE_STOP:
            assert process.poll() is None
            time.sleep(0.01)
        process.terminate()
    assert not list_trials("unfinished")
    shutil.copytree("unfinished", "resumed")
    record_data.run(*SIMULATE, "--results=resumed")
    trials = list_trials("resumed")
    shutil.rmtree("resumed")
    return trials


if __name__ == "__main__":
    record_data.run("new", "workload", "workload.py")
    record_data.keep_figures("workload", record_data.run(*SIMULATE))
    Path("resumed.json").write_text(json.dumps(record_unfinished()))
    record_data.record_job(
        "submit", *WORKLOAD, "--machine=slurm-cpu", "--results=queued"
    )
    record_data.pack(sys.argv[1])
