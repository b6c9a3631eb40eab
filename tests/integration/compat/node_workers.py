"""Record a study that has a form with one worker per node, with its job.

Run it like ``record_data.py``, with the name of the fixture as its argument.
"""

import sys
from pathlib import Path

from tests.integration.compat import record_data

if __name__ == "__main__":
    study = Path(record_data.write_study("nodes", ["sgp"]))
    study.write_text(study.read_text() + "\n[forms]\naccumulation = [1]\n")
    command = study.name, "--set=study.ranks=4"
    record_data.run("simulate", *command, "--set=network.ranks_per_node=2", "-j", "1")
    record_data.record_job(
        "submit", *command, "--machine=slurm-cpu", "--results=queued"
    )
    record_data.pack(sys.argv[1])
