"""Record only the ``workload.json`` of a trial on a plug-in problem.

python workload_records.py workload-N
"""

import shutil
import sys
from pathlib import Path

import dsgd_bench as db
from tests.integration.compat import record_data

PLUGIN = """
import numpy as np

class Mean:
    def __init__(self):
        self.y = np.loadtxt(__file__.replace("mean.py", "y.txt"))
        self.samples, self.dimension = len(self.y), 1
    def gradient(self, x, indices, out):
        error = x[0] - self.y[indices]
        out[0] = error.mean()
        return float((error**2).mean())
"""

STUDY = {
    "study": {"ranks": 2, "budget": {"steps": 4}},
    "problem": {"kind": "recorded/mean.py:Mean"},
    "algorithm": {"kind": "allreduce"},
    "compute": {"mode": "emulated", "seconds": 0.001},
}


def record_workload():
    """Simulate the trial, and return its record's path in a list."""
    Path("recorded").mkdir()
    Path("recorded/mean.py").write_text(PLUGIN)
    Path("recorded/y.txt").write_text("1\n" * 120)
    db.simulate(STUDY, results="recorded/results", progress=False)
    return sorted(Path().glob("recorded/results/*/*/workload.json"))


if __name__ == "__main__":
    (record,) = record_workload()
    Path("results").mkdir()
    record.rename("results/workload.json")
    shutil.rmtree("recorded")
    record_data.pack(sys.argv[1])
