"""Record the checkpoints of long trials, and the results of a study with failures.

Run it like ``record_data.py``, with the name of the fixture as its argument.
"""

import shutil
import sys
from pathlib import Path
from unittest import mock

import dsgd_bench as db
from dsgd_bench.config.identity import trial_id
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.problems.softmax import Softmax
from dsgd_bench.trial.run import TrialRun
from tests.integration.compat import record_data

STUDY = """\
study = { ranks = 3, budget = { epochs = 4 } }
problem = { kind = "softmax", data = "generated", samples = 120, batch = 8 }
optimizer = { lr = 0.3, momentum = 0.5 }
compute = { mode = "emulated", seconds = 0.01 }
"""

STOPPED = {
    "per-epoch": ("sgp", "evaluate_every = 1", "gradient", 35),
    "periodic": (
        "allreduce",
        "checkpoint_interval = 0.04, snapshots = 4",
        "gradient",
        35,
    ),
    "evaluating": ("sgp", "snapshots = 4", "evaluate", 4),
}
"""Study -> its algorithm, its measure table, and the calls after which it stops."""

FAILURES = """\
algorithm = { kind = ["allreduce", "adpsgd"] }
measure = { target = { loss = 2.0 }, snapshots = 8 }

[failures]
events = ["0.03,1,down", "0.08,1,up"]
stall_seconds = 0.01
checkpoint_seconds = 0.002
"""


def run_trial(study, results, stop=None):
    """Run or resume the only trial of a study; return whether it has finished."""
    (trial,) = db.read_study(f"{study}.toml").trials
    folder = Path(results, study, trial_id(trial))
    folder.mkdir(parents=True, exist_ok=True)
    return all(World(trial.ranks).run(TrialRun(trial, folder, study, "none", {}, stop)))


def record_stopped(study, kind, measure, method, calls):
    """Keep the folder of a stopped trial, and the trace of this version's resume."""
    tables = f'algorithm = {{ kind = "{kind}" }}\nmeasure = {{ {measure} }}\n'
    Path(f"{study}.toml").write_text(STUDY + tables)
    counting = {"autospec": True, "side_effect": getattr(Softmax, method)}
    with (
        mock.patch.object(Softmax, method, **counting) as counted,
        mock.patch("dsgd_bench.trial.scoring.evaluation_team.ROUND_SECONDS", 0.0),
        mock.patch("dsgd_bench.trial.run.LONG_TRAINING_SECONDS", 0.0),
    ):
        if run_trial(study, "results", lambda: counted.call_count >= calls):
            sys.exit(f"{study} was not stopped")
    for shard in Path("results", study).glob("*/rank-*.h5"):
        shard.unlink()  # as `dsgd-bench run` does before it resumes
    shutil.copytree(Path("results", study), Path("resumed", study))
    run_trial(study, "resumed")


if __name__ == "__main__":
    for name, case in STOPPED.items():
        record_stopped(name, *case)
    Path("failures.toml").write_text(STUDY + FAILURES)
    record_data.keep_figures("failures", record_data.run("simulate", "failures.toml"))
    record_data.pack(sys.argv[1])
