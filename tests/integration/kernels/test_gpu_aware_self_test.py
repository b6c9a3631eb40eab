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
compute = { device = "cuda" }
"""

MACHINE = """
env.MPIR_CVAR_NUM_CLIQUES = "2"
watchdog = WATCHDOG
"""


def run_study(folder, fault, kinds, launcher=()):
    """Return the GPU transport of each algorithm."""
    build.driver_library()
    (folder / "sitecustomize.py").write_text(
        f"from tests.support.gpu.gpu_aware_mpi import install; install({fault!r})"
    )
    (folder / "study.toml").write_text(f"{STUDY}algorithm.kind = {kinds}")
    seconds = "40" if fault == "hang" else "200"
    (folder / "machine.toml").write_text(MACHINE.replace("WATCHDOG", seconds))
    folders = f"{folder}:{ROOT}:{os.environ['PYTHONPATH']}"
    path = f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"  # noqa: PTH120
    words = "run", "study.toml", "--machine=machine.toml"
    process = subprocess.run(
        [*launcher, sys.executable, "-m", "dsgd_bench", *words],
        cwd=folder,
        env=os.environ | {"PYTHONPATH": folders, "PATH": path},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=500,
        check=False,
    )
    assert process.returncode == 0, process.stdout + process.stderr
    traces = map(reader.open_trace, folder.glob("results/study/*/trace.h5"))
    return {x.trial.algorithm.kind: x.provenance["gpu_transport"] for x in traces}


def test_one_launch_selects_the_direct_path_except_beside_nccl(tmp_path):
    transports = run_study(tmp_path, "", ["adpsgd", "sgp", "allreduce", "adpsgd-delta"])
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


def test_ranks_of_the_users_own_launch_stage(tmp_path):
    launcher = "mpiexec", "-n", "4", "env", "MPIR_CVAR_NUM_CLIQUES=2"
    transport = run_study(tmp_path, "crash", ["adpsgd"], launcher)["adpsgd"]
    assert (transport["windows"], transport["messages"]) == ("staged", "staged")
    assert UNTESTED in transport["why"]
