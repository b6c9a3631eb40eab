"""The choice of GPU-aware MPI or staging, on four ranks in two pretended nodes."""

import os
import subprocess
import sys

import pytest
from mpi4py import MPI

from dsgd_bench.fabric.gpu.gpu_aware_verdict import BESIDE_NCCL, UNTESTED
from dsgd_bench.study.ranks.gpu_aware_launch import LOG_NAME, UNFINISHED
from dsgd_bench.trace import reader
from tests.support.emulated_cuda import build
from tests.support.paths import ROOT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("library", "no_figures"),
    pytest.mark.skipif(
        MPI.get_vendor()[0] != "MPICH", reason="only MPICH can pretend nodes"
    ),
]

STUDY = """
study = { ranks = 4, budget = { steps = 3 } }
problem = { kind = "mlp", data = "digits", hidden = [4], batch = 2 }
compute.device = "cuda"
"""

MACHINE = """
env.MPIR_CVAR_NUM_CLIQUES = "2"
watchdog = WATCHDOG
"""


LOOP = """
from mpi4py import MPI
from dsgd_bench import arrays
from dsgd_bench.fabric.gpu.fabric import create_gpu_fabric
from dsgd_bench.fabric.gpu.gpu_aware_self_test import check_windows
from dsgd_bench.fabric.mpi.fabric import MpiFabric
from tests.support.gpu import gpu_aware_mpi

gpu_aware_mpi.shorten_self_test()
mpi = MpiFabric(MPI.COMM_WORLD)
gpu = arrays.get_device("cuda", mpi.rank // 2)
options = {"needs_atomics": False, "test_windows": check_windows}
print(create_gpu_fabric(mpi, gpu, "gpu-aware", **options).transport.windows)
"""


def install_fault(folder, fault):
    """Return the environment of processes whose MPI library has a fault."""
    build.driver_library()
    (folder / "sitecustomize.py").write_text(
        f"from tests.support.gpu.gpu_aware_mpi import install; install({fault!r})"
    )
    folders = f"{folder}:{ROOT}:{os.environ['PYTHONPATH']}"
    path = f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"  # noqa: PTH120
    return os.environ | {"PYTHONPATH": folders, "PATH": path}


def run_study(folder, fault, kinds, launcher=(), transport="auto", compute=""):
    """Return the GPU transport of each algorithm."""
    (folder / "study.toml").write_text(f"{STUDY}{compute}\nalgorithm.kind = {kinds}")
    seconds = "40" if fault == "hang" else "200"
    machine = MACHINE.replace("WATCHDOG", seconds) + f"gpu.transport = {transport!r}"
    (folder / "machine.toml").write_text(machine)
    words = "run", "study.toml", "--machine=machine.toml"
    process = subprocess.run(
        [*launcher, sys.executable, "-m", "dsgd_bench", *words],
        cwd=folder,
        env=install_fault(folder, fault),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=500,
        check=False,
    )
    assert process.returncode == 0, process.stdout + process.stderr
    traces = map(reader.open_trace, folder.glob("results/study/*/trace.h5"))
    return {x.trial.algorithm.kind: x.provenance["gpu_transport"] for x in traces}


@pytest.mark.parametrize("setting", ["auto", "gpu-aware"])
def test_one_launch_selects_the_direct_path_except_beside_nccl(tmp_path, setting):
    kinds = ["adpsgd", "sgp", "allreduce", "adpsgd-delta"]
    transports = run_study(tmp_path, "", kinds, transport=setting)
    assert {kind: (x["windows"], x["messages"]) for kind, x in transports.items()} == {
        "adpsgd": ("gpu-aware", "gpu-aware"),
        "sgp": ("gpu-aware", "gpu-aware"),
        "allreduce": ("staged", "staged"),
        "adpsgd-delta": ("staged", "gpu-aware"),
    }
    assert BESIDE_NCCL in transports["allreduce"]["why"]
    assert len([*tmp_path.rglob(LOG_NAME)]) == 1


@pytest.mark.parametrize(
    ("fault", "reason", "messages"),
    [
        ("crash of messages", UNFINISHED, "staged"),
        ("crash", UNFINISHED, "gpu-aware"),
        ("hang", UNFINISHED, None),  # on a busy host, the messages may time out too
        ("stale", "wrong data", "gpu-aware"),
        ("stale on helpers", "wrong data", "gpu-aware"),
        ("slow", "times as long as staging", "gpu-aware"),
    ],
)
def test_a_fault_of_the_library_leads_to_staging(tmp_path, fault, reason, messages):
    transport = run_study(tmp_path, fault, ["adpsgd"])["adpsgd"]
    assert transport["windows"] == "staged"
    assert messages in (transport["messages"], None)
    assert reason in transport["why"]


def test_the_setting_does_not_override_a_failed_test(tmp_path):
    found = run_study(tmp_path, "crash of messages", ["sgp"], transport="gpu-aware")
    assert (found["sgp"]["messages"], found["sgp"]["messages_why"]) == (
        "staged",
        UNFINISHED,
    )


def test_the_window_of_the_test_grows_with_the_model(tmp_path):
    keys = "parameters = 20_000", "mode = 'emulated'", "seconds = 0.001"
    size = "\n".join(f"compute.{key}" for key in keys)
    found = run_study(tmp_path, "small aperture", ["adpsgd"], compute=size)
    transport = found["adpsgd"]
    assert (transport["windows"], transport["messages"]) == ("staged", "gpu-aware")


def test_ranks_of_the_users_own_launch_stage(tmp_path):
    launcher = "mpiexec", "-n", "4", "env", "MPIR_CVAR_NUM_CLIQUES=2"
    transport = run_study(tmp_path, "crash", ["adpsgd"], launcher)["adpsgd"]
    assert (transport["windows"], transport["messages"]) == ("staged", "staged")
    assert UNTESTED in transport["why"]


@pytest.mark.parametrize(("fault", "path"), [("", "gpu-aware"), ("stale", "staged")])
def test_a_loops_request_tests_its_windows(tmp_path, fault, path):
    output = subprocess.check_output(
        ["mpiexec", "-n", "4", sys.executable, "-m", "mpi4py", "-c", LOOP],
        env=install_fault(tmp_path, fault) | {"MPIR_CVAR_NUM_CLIQUES": "2"},
        stdin=subprocess.DEVNULL,
        text=True,
        timeout=280,
    )
    assert output.count(path) == 4
