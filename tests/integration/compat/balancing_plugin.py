"""Record a balancing plug-in, in a report with the warnings that 32a2772e added.

Run it like ``record_data.py``, with the name of the fixture as its argument.
"""

import shutil
import sys
from pathlib import Path

import dsgd_bench as db
from dsgd_bench.trace import pending
from tests.integration.compat import record_data

STUDY = """\
study = { ranks = 2, budget = { steps = 40 } }
problem = { kind = "quadratic", dimension = 6, batch = 2 }
optimizer = { lr = 0.1 }
compute = { mode = "emulated", seconds = 0.002 }
slowdown = { kind = "constant", ranks = [0], factor = 3 }
measure = { target = { loss = 1.4 }, snapshots = 40 }
algorithm = [
    { kind = "balanced.py:allreduce_balanced" },
    { kind = "localsgd", every = 100 },  # never averages
    { kind = "allreduce", optimizer = { lr = 1.6 } },  # too noisy to stay at the target
]
"""

if __name__ == "__main__":
    source = record_data.TREE / "dsgd_bench/algorithms/allreduce_balanced.py"
    shutil.copy(source, "balanced.py")
    Path("plugin.toml").write_text(STUDY)
    db.simulate("plugin.toml", results="results")
    pending.record(db.read_study("plugin.toml", {"study.ranks": 3}), Path("results"))
    record_data.keep_figures("plugin", record_data.run("report", "results/plugin"))
    record_data.pack(sys.argv[1])
