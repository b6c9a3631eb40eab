"""The variables that a rank sets before MPI_Init."""

import os
import resource
import sys

import pytest

from dsgd_bench.fabric.mpi import initialization
from dsgd_bench.study.ranks import launch, rank_environment, rank_process

CRAY = "MPI VERSION    : CRAY MPICH version 8.1.30.1 (ANL base 3.4a2)"
PMI2_STEP = {"SLURM_JOB_ID": "7", "SLURM_STEP_ID": "2", "PMI_JOBID": "7.2"}
OFI, NO_HOOKS = {"MPIR_CVAR_CH4_NETMOD": "ofi"}, {"UCX_MEM_EVENTS": "n"}


@pytest.fixture
def prepared(monkeypatch, tmp_path):
    """Return a function that prepares an environment, on a node with only the wheel."""
    monkeypatch.setattr(rank_environment, "SLINGSHOT_DEVICES", tmp_path / "cxi")
    monkeypatch.setattr(rank_environment.cma, "is_forbidden", lambda: False)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    monkeypatch.setattr(rank_environment, "PMI2_LIBRARIES", [tmp_path / "libpmi2.so"])
    (tmp_path / "mpichversion").touch()

    def prepare(variables, swept=()):
        monkeypatch.setattr(os, "environ", dict(variables))
        rank_environment.prepare(swept)
        return os.environ

    return prepare


@pytest.mark.parametrize(
    ("variables", "added"),
    [
        ({}, {}),
        (PMI2_STEP, launch.WHEEL_PMI2_VARIABLES | NO_HOOKS),
        (PMI2_STEP | {"FI_PROVIDER": "verbs"}, OFI | NO_HOOKS),
        (PMI2_STEP | {"UCX_MEM_EVENTS": "y"}, launch.WHEEL_PMI2_VARIABLES),
        (PMI2_STEP | {"MPIR_CVAR_CH4_NETMOD": "ucx"}, {"FI_PROVIDER": "^sockets"}),
        (OFI, NO_HOOKS),
        ({"MPICH_CH4_NETMOD": "OFI", "MPI4PY_LIBMPI": "/site/libmpi.so"}, NO_HOOKS),
        (PMI2_STEP | {"MPI4PY_LIBMPI": "/site/libmpi.so"}, {}),
        (PMI2_STEP | {"MPI_LOCALRANKID": "0"}, {}),  # Hydra, whose proxy is the task
        ({"PMIX_NAMESPACE": "slurm.pmix.7.2"}, {"PMIX_MCA_psec": "native"}),
        ({"UCX_TLS": "tcp,self"}, launch.UCX_TCP_VARIABLES),
        ({"CRAY_MPICH_DIR": "/opt/cray"}, {"MPICH_MAX_THREAD_SAFETY": "multiple"}),
    ],
)
def test_a_rank_gets_the_workarounds_of_its_launcher(prepared, variables, added):
    assert prepared(variables) == variables | added


def test_other_libraries_get_their_workarounds(prepared, tmp_path):
    (tmp_path / "mpichversion").rename(tmp_path / "ompi_info")
    assert prepared({"PMIX_NAMESPACE": "slurm.pmix.7.2"})["OMPI_MCA_osc"] == "^ucx"
    (library := tmp_path / "libpmi2.so").touch()
    assert prepared(PMI2_STEP) == PMI2_STEP | {"I_MPI_PMI_LIBRARY": str(library)}


def test_a_sweep_can_unset_a_default(prepared):
    assert "FI_PROVIDER" not in prepared(PMI2_STEP, swept={"FI_PROVIDER"})
    assert "UCX_MEM_EVENTS" not in prepared(PMI2_STEP, swept=NO_HOOKS)
    assert "UCX_MEM_EVENTS" not in prepared(PMI2_STEP, swept=OFI)


def test_forks_are_safe_on_slingshot_unless_turned_off(prepared):
    rank_environment.SLINGSHOT_DEVICES.mkdir()
    assert prepared({}) == {"CXI_FORK_SAFE": "1", "CXI_FORK_SAFE_HP": "1"}
    assert prepared({"CXI_FORK_SAFE": "0"}) == {}


@pytest.mark.parametrize(
    ("library", "has_gtl", "expected"),
    [(CRAY, False, "0"), (CRAY, True, "1"), ("MPICH Version: 5.0.2", False, "1")],
)
def test_gpu_support_is_turned_off_only_where_mpi_init_would_abort(
    library, has_gtl, expected, monkeypatch
):
    name, seen = rank_environment.GPU_SUPPORT_VARIABLE, []
    monkeypatch.setenv(name, "1")
    if has_gtl:  # a library that every process has loaded stands in for it
        monkeypatch.setattr(rank_environment, "GTL_LIBRARY", b"/libc")
    monkeypatch.setattr(initialization, "load_library", lambda: library)
    monkeypatch.setattr(initialization, "world_size", lambda: None)
    monkeypatch.setattr(
        initialization, "initialize", lambda: seen.append(os.environ[name])
    )
    assert rank_environment.requests_gpu_support()
    rank_environment.initialize_with_available_gpu_support()
    assert seen == [expected]


@pytest.mark.skipif(sys.platform != "linux", reason="macOS has no usable hard limit")
@pytest.mark.parametrize("limit", [resource.RLIMIT_NOFILE, resource.RLIMIT_MEMLOCK])
def test_soft_limit_is_raised_before_mpi_starts(limit, monkeypatch):
    def read_limits(_ranks=None):
        return resource.getrlimit(limit)

    soft, hard = read_limits()
    monkeypatch.setattr(rank_process, "connect", read_limits)
    resource.setrlimit(limit, (1024 if hard < 0 else hard // 2, hard))
    try:
        assert rank_process.connect_with_watchdog() == (hard, hard)
    finally:
        resource.setrlimit(limit, (soft, hard))
