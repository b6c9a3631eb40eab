"""Record the results of the standard benchmark, and the files that 15304ff8 added.

Run it like ``record_data.py``, with the name of the fixture as its argument. For a
name such as ``archive-3``, it records only an archive, and for one such as
``data-records-2`` only the files with which a results folder identifies its data. For
one such as ``standard-0.5.0``, it records the benchmark with all rows and conditions,
and for ``own-model-0.6.0`` with a user's model and algorithm. ``own-job-0.7.0`` has the
options that describe a user's training run and nodes.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from itertools import product
from pathlib import Path

from tests.integration.compat import record_data

ROWS = ["--set", "algorithm.kind=allreduce-bucketed,adpsgd,odsgd"]
UNDISTURBED = ["--set", 'slowdown=[{kind="none"}]']

SIMULATED = ["--nodes", "4,32", "--profile", "ethernet-10", *ROWS, *UNDISTURBED]
"""Options of a simulation by the run rules, which omits OD-SGD on 32 nodes."""

MEASURED = [
    *("--set", "algorithm.kind=allreduce-bucketed,sgp", *UNDISTURBED),
    *("--set", "problem.dimension=4096", "--set", "study.budget.seconds=0.6"),
]
"""Options of a run on two ranks, with a small message."""

ONE_REPEAT = ["--set", "study.repeats=1"]
WHOLE_SIMULATED = ["--nodes", "4", "--profile", "ethernet-10", *ONE_REPEAT]
WHOLE_MEASURED = [
    *("--set", "problem.dimension=4096", "--set", "compute.seconds=0.02"),
    *("--set", "study.budget.steps=40", *ONE_REPEAT),
]
"""Options of a simulation and of a run on two ranks, with all rows and conditions."""

WITH_PLUGIN = [
    *("--add", "mine.py:my_sgd", "--set", "algorithm.kind=allreduce-bucketed"),
    *("--batch", "12", "--samples", "10M", "--critical-batch", "2000"),
    *UNDISTURBED,
    *ONE_REPEAT,
]
OWN_SIMULATED = [
    *("--nodes", "4", "--parameters", "124M", "--gradient-time", "250ms"),
    *WITH_PLUGIN,
]
OWN_MEASURED = ["--parameters", "100k", "--gradient-time", "50ms", *WITH_PLUGIN]
"""Options of a simulation and of a run on two ranks, for a user's model and plug-in."""

OWN_JOB = [
    *("--nodes", "2", "--gpus-per-node", "2", "--bandwidth", "10Gbit/s"),
    *("--parameters", "350M", "--trainable-parameters", "100M"),
    *("--gradient-time", "250ms", "--batch", "8192", "--global-batch", "65536"),
    *("--tokens", "7B", "--optimizer", "adamw"),
    *("--set", "algorithm.kind=allreduce-bucketed,sgp", *UNDISTURBED, *ONE_REPEAT),
]
"""Options of a simulation for a user's training run and nodes."""

INPUTS = {
    "events.csv": "seconds,rank,event\n0.03,1,down\n0.08,1,up\n",
    "events.toml": """\
study = { ranks = 3, budget = { epochs = 4 } }
problem = { kind = "softmax", data = "generated", samples = 120, batch = 8 }
optimizer = { lr = 0.3, reference_batch = 24 }
compute = { mode = "emulated", seconds = 0.01 }
algorithm = { kind = "adpsgd" }
failures = { events = "events.csv", stall_seconds = 0.01 }
""",
    "images.toml": """\
study = { ranks = 2, budget = { steps = 4 } }
optimizer = { lr = 0.01 }
compute = { mode = "emulated", seconds = 0.01 }
algorithm = { kind = "allreduce" }

[problem]
kind = "images"
path = "pictures"
model = "resnet20"
side = 8
width = 2
batch = 2
""",
}


TABLE_STUDY = """\
study = { ranks = 2, budget = { steps = 4 } }
problem = { kind = "softmax", file = "table.csv", batch = 2 }
compute = { mode = "emulated", seconds = 0.01 }
algorithm = { kind = "allreduce" }
"""


def record_standard(simulated=SIMULATED, measured=MEASURED):
    """Record a simulated and a measured benchmark, and an archive of each."""
    simulate = ["simulate", "standard", *simulated, "--results", "simulated"]
    record_data.keep_figures("simulated", record_data.run(*simulate))
    run = ["run", "standard", *measured, "--results", "measured"]
    command = ["mpiexec", "-n", "2", *record_data.COMMAND, *run]
    subprocess.run(command, check=True, timeout=record_data.TIMEOUT)
    record_data.keep_figures("measured", record_data.run("report", "measured/standard"))
    for name in ("simulated", "measured"):
        record_data.run("archive", f"{name}/standard", "--to", f"{name}.db")


def record_own_model():
    """Record the benchmark for a user's model, with the template of an algorithm."""
    record_data.run("new", "algorithm", "mine.py")
    record_standard(OWN_SIMULATED, OWN_MEASURED)


def record_own_job():
    """Record a simulated benchmark with the options that 0.7.0 added."""
    simulate = ["simulate", "standard", *OWN_JOB, "--results", "simulated"]
    record_data.keep_figures("simulated", record_data.run(*simulate))
    record_data.run("archive", "simulated/standard", "--to", "simulated.db")


def write_images():
    """Write a folder with two classes of images."""
    from PIL import Image

    for part, shade, number in product(("train", "val"), (0, 255), range(4)):
        path = Path("pictures", part, str(shade), f"{number}.jpg")
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.new("RGB", (8, 8), (shade, 60 * number, 0)).save(path)


def record_images():
    """Record a study on a folder of images, with its ``images.json``."""
    write_images()
    record_data.keep_figures("images", record_data.run("simulate", "images.toml"))


def record_archive():
    """Record only an archive, of simulated hours and of a measured throughput."""
    with tempfile.TemporaryDirectory() as results:
        rows = ["--set", "algorithm.kind=allreduce-bucketed,sgp,odsgd", *UNDISTURBED]
        rows += [
            "--set=network.preset=ethernet-10",
            "--set=network.inter_node.bandwidth=1e9",
        ]
        record_data.run("simulate", "standard", *rows, "--results", results)
        run = ["run", "standard-1", *MEASURED, "--results", results]
        command = ["mpiexec", "-n", "2", *record_data.COMMAND, *run]
        environment = os.environ | {"MPIR_CVAR_ALLREDUCE_INTRA_ALGORITHM": "auto"}
        subprocess.run(
            command, env=environment, check=True, timeout=record_data.TIMEOUT
        )
        record_data.run("archive", results)


def record_diagnosis():
    """Record only the summary and the archive of a simulation with a slow link."""
    options = [
        "--nodes=4",
        "--set=algorithm.kind=allreduce",
        "--set=study.repeats=1",
        "--set=network.preset=ethernet-25",
        '--set=network.rates=["0,1,10e9"]',
    ]
    record_data.run("simulate", "standard", *options, *UNDISTURBED)
    record_data.run("archive", "results")
    Path("results/standard/summary.json").rename("summary.json")
    shutil.rmtree("results")


def record_data_records():
    """Record ``images.json``, and the fingerprint of a table that counts as large."""
    from unittest import mock

    import dsgd_bench as db

    Path("images.toml").write_text(INPUTS["images.toml"])
    record_images()
    Path("table.csv").write_text("".join(f"{k},{k % 3},{k % 2}\n" for k in range(40)))
    Path("table.toml").write_text(TABLE_STUDY)
    with mock.patch("dsgd_bench.io.input_files.MAX_HASHED_BYTES", 1):
        db.simulate("table.toml", jobs=1)


def record_benchmark_record():
    """Record ``benchmark.json`` for a named model with its samples and a plug-in."""
    import dsgd_bench as db
    from dsgd_bench.config import shipped
    from dsgd_bench.study.reuse import adoption

    changes = {
        "problem.dimension": 2_000_000,
        "benchmark.model": "GPT",
        "benchmark.samples": 1e7,
        "benchmark.add": f"{shipped.PLUGIN_TEMPLATES / 'my_sgd.py'}:my_sgd",
    }
    adoption.adopt(db.read_study("standard", changes), Path("results"))


def record_release():
    """Record all that the module's docstring names."""
    record_standard()
    for name, text in INPUTS.items():
        Path(name).write_text(text)
    record_data.keep_figures("events", record_data.run("simulate", "events.toml"))
    record_images()


if __name__ == "__main__":
    recorders = {
        "archive": record_archive,
        "benchmark-record": record_benchmark_record,
        "data-records": record_data_records,
        "diagnosis": record_diagnosis,
        "own-job": record_own_job,
        "own-model": record_own_model,
        "standard": lambda: record_standard(WHOLE_SIMULATED, WHOLE_MEASURED),
    }
    recorders.get(sys.argv[1].rpartition("-")[0], record_release)()
    record_data.pack(sys.argv[1])
