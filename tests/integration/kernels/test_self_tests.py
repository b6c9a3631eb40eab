"""Self-tests of the GPU transports that fail or crash, by the command line."""

import os
import subprocess
import sys

import pytest

from dsgd_bench.fabric.gpu import crash_notice
from tests.support.emulated_cuda import build
from tests.support.paths import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("library", "no_figures")]

# Both an MPI library that wrongly reports CUDA support, and a CuPy without IPC.
SITECUSTOMIZE = """
import sys
from dsgd_bench.fabric.mpi import gpu_support
from tests.support.emulated_cuda import cupy_modules

cupy_modules.install()
sys.modules["cupy"].__version__ = "14.3.0"
gpu_support.query_library = lambda *_: True
"""

STUDY = """
study = { ranks = 2, budget = { steps = 2 } }
problem = { kind = "mlp", data = "digits", hidden = [4], batch = 2 }
compute = { device = "cuda" }
algorithm = [{ kind = "adpsgd" }]
"""

FALLBACK = (
    "handicaps AD-PSGD, because CuPy 14.3.0 cannot open IPC handles: install another"
)


@pytest.fixture
def dsgd_bench(tmp_path):
    build.driver_library()
    (tmp_path / "sitecustomize.py").write_text(SITECUSTOMIZE)
    (tmp_path / "study.toml").write_text(STUDY)

    def run(*words, launcher=()):
        folders = f"{tmp_path}:{ROOT}:{os.environ['PYTHONPATH']}"
        path = f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"  # noqa: PTH120
        process = subprocess.run(
            [*launcher, sys.executable, "-m", "dsgd_bench", *words],
            cwd=tmp_path,
            env=os.environ | {"PYTHONPATH": folders, "PATH": path},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=280,
            check=False,
        )
        return process.returncode, " ".join((process.stdout + process.stderr).split())

    return run


def test_a_default_run_survives_and_names_its_fallback(dsgd_bench):
    status, output = dsgd_bench("run", "study.toml")
    assert status == 0, output
    assert FALLBACK in output


def test_the_doctor_names_the_fallback(dsgd_bench):
    status, output = dsgd_bench("doctor")
    assert status == 0, output
    assert FALLBACK in output


def test_a_crash_of_the_requested_test_names_its_cause(dsgd_bench, tmp_path):
    (tmp_path / "machine.toml").write_text('gpu.transport = "gpu-aware"')
    words = "run", "study.toml", "--machine", "machine.toml"
    status, output = dsgd_bench(*words, launcher=("mpiexec", "-n", "2"))
    assert status != 0
    (error,) = tmp_path.glob("results/study/*/ERROR")
    for text in output, error.read_text():
        assert f"in the test of GPU-aware MPI; {crash_notice.LIKELY_CAUSE}" in text
    assert "continues past the failed algorithm" not in output


def test_a_later_crash_is_not_blamed_on_the_test():
    with crash_notice.announced_test(1):
        assert crash_notice.LIKELY_CAUSE in crash_notice.explain_crash("a crash")
    assert crash_notice.explain_crash("a crash") == "a crash"
