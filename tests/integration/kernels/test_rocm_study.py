"""Studies and ``doctor`` on emulated GPUs that pose as AMD's, by the command line."""

import os
import subprocess
import sys

import pytest

from dsgd_bench.trace import reader
from tests.support.emulated_cuda import build
from tests.support.paths import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(660)]

SITECUSTOMIZE = """
from tests.support.emulated_cuda import cupy_modules, rocm

cupy_modules.install()
rocm.install()
"""

STUDY = """
[study]
ranks = 2
budget = { steps = 6 }
[problem]
kind = "mlp"
hidden = [8]
data = "digits"
batch = 5
[optimizer]
lr = 0.2
[[algorithm]]
kind = ["allreduce", "adpsgd"]
"""


@pytest.fixture
def dsgd_bench(tmp_path, library):
    """Return a function that runs a command whose processes all see the AMD GPUs."""
    build.driver_library()
    build.load_kernels(64)
    (tmp_path / "sitecustomize.py").write_text(SITECUSTOMIZE)

    def run(*words):
        process = subprocess.run(
            [sys.executable, "-m", "dsgd_bench", *words],
            cwd=tmp_path,
            env=os.environ | {"PYTHONPATH": f"{tmp_path}:{ROOT}"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        output = process.stdout + process.stderr
        assert process.returncode == 0, output
        return " ".join(output.split())

    return run


@pytest.mark.exhaustive
def test_a_study_equals_the_cpu_and_notes_its_fallbacks(dsgd_bench, tmp_path):
    (tmp_path / "amd.toml").write_text(STUDY)
    on_gpus = "--set", "compute.device=cuda", "--set", "compute.precision=tf32"
    output = dsgd_bench("run", "amd.toml", *on_gpus, "--results", "gpu")
    assert output.count("launch their kernels one by one") == 1
    assert "nvidia" not in output.lower()
    dsgd_bench(
        "run", "amd.toml", "--set", "algorithm.kind=allreduce", "--results", "cpu"
    )
    (on_cpu,) = map(reader.open_trace, tmp_path.glob("cpu/amd/*/trace.h5"))
    runs = map(reader.open_trace, tmp_path.glob("gpu/amd/*/trace.h5"))
    by_kind = {run.trial.algorithm.kind: run for run in runs}
    losses = {kind: run["loss_of_mean"].tolist() for kind, run in by_kind.items()}
    # The other evaluation points lie on a time grid.
    assert losses["allreduce"][-1] == pytest.approx(
        on_cpu["loss_of_mean"][-1], rel=1e-4
    )
    assert losses["adpsgd"][-1] < losses["adpsgd"][0]
    origin = by_kind["allreduce"].provenance
    assert origin["gpu"] == ["emulated, CuPy 14.2.0, ROCm 70051831"]
    assert [gpu["number"] for gpu in origin["gpus"]] == [0, 1]
    assert origin["gpu_collectives"]["why"] == "RCCL works"
    assert origin["gpu_transport"]["windows"] == "ipc"


def test_the_doctor_describes_the_gpu_and_rccl(dsgd_bench):
    output = dsgd_bench("doctor")
    assert "gfx90a:sramecc+:xnack-; on ROCm, the built-in networks" in output
    assert "RCCL 2.30.7" in output
    assert "Multi-Process" not in output


@pytest.mark.exhaustive
@pytest.mark.parametrize("parameters", [0, 2000])
def test_a_running_average_equals_the_cpu(parameters, dsgd_bench, tmp_path):
    (tmp_path / "amd.toml").write_text(STUDY)
    settings = ["algorithm.kind=allreduce", "measure.average_window=1.0"]
    settings += ["compute.device=cpu,cuda"]
    settings += ["compute.mode=emulated", "compute.seconds=0.01"]
    if parameters:
        settings += [f"compute.parameters={parameters}", "measure.evaluate_every=0.02"]
    dsgd_bench("run", "amd.toml", *(f"--set={setting}" for setting in settings))
    first, second = map(reader.open_trace, tmp_path.glob("results/amd/*/trace.h5"))
    assert first["loss_of_mean"][-1] == pytest.approx(second["loss_of_mean"][-1], 1e-5)
    assert first["loss_of_mean"][-1] < first["loss_of_mean"][0]
