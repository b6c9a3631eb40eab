"""Record checkpoints of algorithms that depend on the order of simulated events.

Run it like ``record_data.py``, with the name of the fixture as its argument.
"""

import shutil
import sys
import tempfile
from functools import partial
from pathlib import Path

import numpy as np

import dsgd_bench as db
from tests.integration.compat import long_trials, record_data

KINDS = "asgd", "ssp"


def resume(kind):
    """Resume a copy of a stopped trial, and return the loss of every step."""
    with tempfile.TemporaryDirectory() as results:
        shutil.copytree(Path("results", kind), Path(results, kind))
        assert long_trials.run_trial(kind, results)
        (path,) = Path(results).rglob("trace.h5")
        trace = db.open_trace(path)
        assert trace.interruptions
        return trace["loss"]


if __name__ == "__main__":
    text = long_trials.STUDY.replace("ranks = 3", "ranks = 5")
    text += "measure = { snapshots = 3 }\n"
    for kind in KINDS:
        Path(f"{kind}.toml").write_text(f'{text}algorithm = {{ kind = "{kind}" }}\n')
        long_trials.run_trial(kind, "results", partial(next, iter([False] * 7), True))
        for shard in Path("results", kind).glob("*/rank-*.h5"):
            shard.unlink()  # as `dsgd-bench run` does before it resumes
        np.save(f"{kind}.npy", resume(kind))
    record_data.pack(sys.argv[1])
