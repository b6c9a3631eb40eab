"""Training a PyTorch module through the CLI on real MPI ranks."""

import json

import numpy as np
import pytest
import xarray

from tests.support.sweeps import sweep

STUDY = """
[study]
ranks = 2
budget = { steps = 40 }
[problem]
kind = "torch"
module = "net.py:Net"
shape = [1, 8, 8]
[optimizer]
lr = 0.2
[[algorithm]]
kind = ["allreduce", "allreduce-bucketed", "adpsgd"]
"""

NET = """
from torch import nn


def Net(shape, classes):
    return nn.Sequential(
        nn.Conv2d(shape[0], 8, 3, stride=2),
        nn.BatchNorm2d(8),
        nn.ReLU(),
        nn.Flatten(),
        nn.Linear(8 * 9, classes),
    )
"""


@pytest.mark.slow
@pytest.mark.timeout(600)  # in each launch, every rank imports PyTorch
def test_trains_module_from_file_on_two_ranks(dsgd_bench):
    pytest.importorskip("torch", reason="PyTorch is an extra, and not installed here")
    (dsgd_bench.folder / "net.py").write_text(NET)
    study = dsgd_bench.study(text=STUDY)
    planned = dsgd_bench("plan", study)
    assert planned.returncode == 0, planned.stderr
    kinds = sweep(("allreduce", "allreduce-bucketed", "adpsgd"), 1)
    process = dsgd_bench("run", study, "--set", f"algorithm.kind={','.join(kinds)}")
    assert process.returncode == 0, process.stderr
    traces = sorted((dsgd_bench.folder / "results" / "tiny").glob("*/trace.h5"))
    assert len(traces) == len(kinds)
    for path in traces:
        with xarray.open_dataset(path, engine="h5netcdf") as data:
            trial = json.loads(data.attrs["dsgd_trial"])
            loss = data["loss_of_mean"].values
        assert trial["problem"]["settings"]["module"].startswith("Net@")
        # the loss starts at chance level for ten classes and then falls
        assert loss[0] == pytest.approx(np.log(10), abs=0.3)
        assert loss[-1] < loss[0] / 2


def test_rejects_invalid_module_before_launch(dsgd_bench):
    pytest.importorskip("torch", reason="PyTorch is an extra, and not installed here")
    (dsgd_bench.folder / "net.py").write_text("Net = 7\n")
    process = dsgd_bench("run", dsgd_bench.study(text=STUDY))
    assert process.returncode == 2
    assert "which is a int; name a function or class" in process.stderr
    assert not list(dsgd_bench.folder.glob("results/*/*/log.txt"))


def test_missing_torch_names_the_extra(dsgd_bench):
    (dsgd_bench.folder / "net.py").write_text(NET)
    absent = dsgd_bench.folder / "absent"
    absent.mkdir()
    (absent / "torch.py").write_text("raise ImportError('No module named torch')\n")
    process = dsgd_bench("run", dsgd_bench.study(text=STUDY), PYTHONPATH=str(absent))
    assert process.returncode == 2
    assert process.stderr.count("\n") == 1
    assert "pip install torch" in process.stderr


def test_gradient_benchmark_prints_documented_lines(dsgd_bench):
    arguments = ["--problem", "mlp", "--no-compile", "--no-torch", "--threads", "2"]
    arguments += ["-i", "2", "-x", "0"]
    process = dsgd_bench("bench", "problems", *arguments)
    assert process.returncode == 0, process.stderr
    lines = process.stdout.splitlines()
    assert lines[0].startswith("# dsgd-bench problems")
    assert "# Device: cpu, 2 threads, float32" in lines
    assert "# No PyTorch: disabled by --no-torch" in lines
    figures = [line.split() for line in lines if line.startswith("FOM ")]
    assert [name for _, name, _, _ in figures] == [
        "gradient_mlp_32",
        "gradient_over_floor_mlp_32",
    ]
    assert float(figures[1][2]) > 1, "nothing is faster than its floor"
    assert lines[-1] == "dsgd-bench bench problems " + " ".join(arguments)


def test_other_problems_never_load_torch(dsgd_bench):
    trap = dsgd_bench.folder / "trap"
    trap.mkdir()
    (trap / "torch.py").write_text("raise SystemExit('torch was loaded')\n")
    process = dsgd_bench("run", dsgd_bench.study(), PYTHONPATH=str(trap))
    assert process.returncode == 0, process.stderr
