"""Record a queued pilot job of a study that has a plug-in.

Run it like ``record_data.py``, with the name of the fixture as its argument.
"""

import sys
from pathlib import Path

from tests.integration.compat import record_data

STUDY = """\
study = { ranks = 2, reference_ranks = 2, budget = { samples = 160 } }
problem = { kind = "quadratic", dimension = 6 }
algorithm = { kind = ["allreduce", "mine.py:my_sgd"] }
optimizer = { lr = 0.05 }
compute = { mode = "emulated", seconds = 0.001 }
tune = { pilot = true, backend = "mpi" }
"""

if __name__ == "__main__":
    Path("piloted.toml").write_text(STUDY)
    record_data.run("new", "algorithm", "mine.py")
    record_data.record_job(
        "submit", "piloted.toml", "--machine=slurm-cpu", "--results=queued"
    )
    record_data.pack(sys.argv[1])
