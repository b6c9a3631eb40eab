"""A job that holds GPUs does not train a workload on CPUs, unless it is told to."""

from pathlib import Path

import pytest

from dsgd_bench.arrays import cuda_environment
from dsgd_bench.cli import dispatch
from dsgd_bench.config.standard import benchmark
from dsgd_bench.study import plan, requested_gpus
from dsgd_bench.sweep import plan as sweep_plan
from tests.support.processes.fake_slurm import install_fake_slurm

WORKLOAD = """
import torch

def make():
    x = torch.arange(192.0).reshape(64, 3)
    train = torch.utils.data.TensorDataset(x, x[:, :1])
    return {"model": torch.nn.Linear(3, 1), "train": train, "loss": torch.nn.MSELoss()}
"""

OWN = "--workload mine.py:make --batch 4 --precision fp32 --set algorithm.kind=sgp"
SWEEP = f"sweep {OWN} --optimizer adamw --slowdowns none"
ON_GPUS = "--machine slurm-gpu --nodes 1"
NEEDS_CUPY = "CuPy: pip install"


class AcceptedError(BaseException):
    """The command has reached its plan, or the check of its trials."""


@pytest.mark.parametrize(
    ("line", "has_cupy", "remedy"),
    [
        (f"submit {SWEEP} {ON_GPUS}", False, NEEDS_CUPY),
        (f"submit standard {OWN} {ON_GPUS}", False, NEEDS_CUPY),
        (f"submit {SWEEP} {ON_GPUS} --gradient-time 1s", False, NEEDS_CUPY),
        (f"run {SWEEP}", False, NEEDS_CUPY),
        (f"run standard {OWN}", False, NEEDS_CUPY),
        (f"submit {SWEEP} {ON_GPUS}", True, None),
        (f"submit {SWEEP} {ON_GPUS} --set compute.device=cpu", False, None),
        (f"submit {SWEEP} --machine slurm-cpu --nodes 1", False, None),
        (f"plan {SWEEP} {ON_GPUS}", False, None),
        (f"plan standard {OWN} {ON_GPUS}", False, None),
    ],
)
def test_idle_gpus_are_refused(line, has_cupy, remedy, tmp_path, monkeypatch, capsys):
    def accept(*_, **__):
        raise AcceptedError

    pytest.importorskip("torch", reason="PyTorch is not installed")
    slurm = install_fake_slurm(tmp_path, monkeypatch)
    Path("mine.py").write_text(WORKLOAD)
    monkeypatch.setenv("SLURM_JOB_ID", "7")  # the shell of salloc, with GPUs
    monkeypatch.setenv("SLURM_GPUS", "4")
    monkeypatch.setattr(cuda_environment, "has_cupy", lambda: has_cupy)
    monkeypatch.setattr(benchmark, "_detect_device", lambda: "cpu")
    monkeypatch.setattr(requested_gpus, "torch_supports_gpus", lambda: True)
    monkeypatch.setattr(requested_gpus, "format_install_command", lambda: "pip install")
    monkeypatch.setattr(sweep_plan, "sweep", accept)
    monkeypatch.setattr(plan, "check", accept)
    if remedy is None:
        with pytest.raises(AcceptedError):
            dispatch.main(line.split())
        return
    assert (dispatch.main(line.split()), slurm.sbatch_calls()) == (2, 0)
    error = " ".join(capsys.readouterr().err.split())
    assert remedy in error
    assert "--set compute.device=cpu" in error
