"""The real NCCL library, and its absence, on a machine without a GPU."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT

PROGRAM = """
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.mpi.fabric import create_world_fabric
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import doctor
from tests.support.gpu import mock_gpu

mock_gpu.install()
from dsgd_bench.fabric.gpu.fabric import create_gpu_fabric

print(doctor._check_nccl(Machine())[0].detail)
try:
    create_gpu_fabric(create_world_fabric(), mock_gpu.Gpu(), "staged", "nccl", 60)
except ConfigError as error:
    print(error)
"""


def request_nccl(*folders: str) -> list[str]:
    """Return the doctor's line on NCCL, and the error of a request for it."""
    path = os.pathsep.join([os.environ["PYTHONPATH"], *folders])
    inherited = {k: v for k, v in os.environ.items() if not k.startswith("NCCL_")}
    process = subprocess.run(
        [sys.executable, "-m", "mpi4py", "-c", PROGRAM],
        cwd=ROOT,
        env=inherited | {"PYTHONPATH": path, "NCCL_SOCKET_IFNAME": "lo"},
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )
    assert (process.returncode, process.stderr) == (0, "")
    return process.stdout.splitlines()


@pytest.mark.skipif(Path("/dev/nvidiactl").exists(), reason="this machine has a GPU")
def test_the_library_rejects_a_machine_without_a_gpu():
    diagnostic, error = request_nccl(os.environ["DSGD_BENCH_TEST_NCCL"])
    assert diagnostic.startswith("2.")
    assert error.startswith("gpu.collectives is 'nccl', but NCCL")
    assert "NCCL_ERROR_UNHANDLED_CUDA_ERROR" in error
    assert "last NCCL warning: " in error  # the real library wrote the captured log


@pytest.mark.skipif(Path("/dev/nvidiactl").exists(), reason="this machine has a GPU")
def test_a_missing_library_is_named_with_its_extra():
    diagnostic, error = request_nccl()
    if diagnostic.startswith("2."):
        pytest.skip("NCCL is installed on this machine")
    assert diagnostic.endswith("so collectives use IPC or MPI")
    assert "libnccl.so.2 cannot be loaded (pip install nvidia-nccl-cu12" in error


@pytest.mark.skipif(Path("/dev/nvidiactl").exists(), reason="this machine has a GPU")
def test_a_wheel_on_the_path_is_preferred_to_the_systems_library(tmp_path, monkeypatch):
    """PyTorch loads the wheel's library, so ranks without PyTorch must do so too."""
    wheel = os.environ["DSGD_BENCH_TEST_NCCL"]
    expected = request_nccl(wheel)[0]
    source = ROOT / "tests/support/gpu/mock_nccl.c"
    flags = "-shared", "-fPIC", "-Wl,-soname,libnccl.so.2"
    subprocess.run(["cc", *flags, "-o", tmp_path / "libnccl.so.2", source], check=True)
    monkeypatch.setenv("LD_LIBRARY_PATH", str(tmp_path))
    assert request_nccl(wheel)[0] == expected
