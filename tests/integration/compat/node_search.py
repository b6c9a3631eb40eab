"""Record a tuned study that has a form with one worker per node.

Run it like ``record_data.py``, with the name of the fixture as its argument.
"""

import shutil
import sys
from pathlib import Path

from tests.integration.compat import record_data

STUDY = """\
study = { ranks = 4, repeats = 1, budget = { steps = 6 } }
problem = { kind = "quadratic" }
algorithm = { kind = ["allreduce", "sgp"] }
compute = { mode = "emulated", seconds = 0.01 }
network = { preset = "ethernet-10", ranks_per_node = 2 }
measure = { target = { loss = 22.3 } }
tune = { trials = 4, seeds = 1 }
forms = {}
"""

if __name__ == "__main__":
    Path("search.toml").write_text(STUDY)
    record_data.run("tune", "search.toml", "-j1", "--out=tuned.toml")
    Path("search.toml").unlink()
    shutil.rmtree("results")
    record_data.pack(sys.argv[1])
