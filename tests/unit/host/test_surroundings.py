"""Detection of an enclosing MPI job from launcher and shell environment variables."""

import os
import sys

import pytest
from threadpoolctl import threadpool_info, threadpool_limits

from dsgd_bench.host import environment


@pytest.fixture
def set_variables(monkeypatch):
    """Return a function that sets the given variables and clears related ones."""

    def leave(**variables):
        looked_at = (*environment.WORLD_SIZE_VARIABLES, *environment.RANK_VARIABLES)
        for name in (*looked_at, "SLURM_JOB_ID", *environment.THREAD_VARIABLES):
            monkeypatch.setenv(name, "")  # so that monkeypatch restores it
            monkeypatch.delenv(name)
        for name, value in variables.items():
            monkeypatch.setenv(name, value)

    return leave


@pytest.mark.parametrize(
    ("variables", "ranks"),
    [
        ({}, None),
        ({"PMI_SIZE": "4"}, 4),
        ({"PMI_SIZE": "1"}, 1),
        ({"OMPI_COMM_WORLD_SIZE": "16", "PMI_SIZE": "1", "SLURM_JOB_ID": "7"}, 16),
        ({"SLURM_JOB_ID": "7", "SLURM_STEP_NUM_TASKS": "8"}, 8),
        ({"SLURM_JOB_ID": "7", "SLURM_STEP_NUM_TASKS": "1", "PMI_SIZE": "1"}, None),
        ({"PMI_SIZE": ""}, None),
    ],
)
def test_the_surest_sign_counts_and_a_slurm_shell_is_no_job(
    set_variables, variables, ranks
):
    set_variables(**variables)
    assert environment.launcher_world_size() == ranks


def test_threads_are_limited_unless_the_user_said_more(set_variables):
    set_variables(OMP_NUM_THREADS="4")
    environment.limit_threads()
    assert os.environ["OMP_NUM_THREADS"] == "4"
    assert os.environ["OPENBLAS_NUM_THREADS"] == "1"


def test_threads_are_limited_where_numpy_is_loaded_already(set_variables):
    """Every command does this; extra threads quadruple a simulation's CPU time."""
    set_variables()
    with threadpool_limits(2, "blas"):
        environment.limit_threads()
        result = threadpool_info()
    assert {pool["num_threads"] for pool in result if pool["user_api"] == "blas"} == {1}


def test_threads_that_the_user_asked_for_stay(set_variables):
    set_variables(OPENBLAS_NUM_THREADS="2")
    with threadpool_limits(2, "blas"):
        environment.limit_threads()
        result = threadpool_info()
    assert {pool["num_threads"] for pool in result if pool["user_api"] == "blas"} == {2}


def test_the_rank_is_known_by_the_surest_sign(set_variables):
    set_variables(SLURM_PROCID="3")
    assert environment.launcher_rank() == 3
    set_variables(SLURM_PROCID="1", PMI_RANK="5")
    assert environment.launcher_rank() == 5
    set_variables()
    assert environment.launcher_rank() is None


def test_lonely_ranks_are_told_library_signs_and_fix(set_variables):
    set_variables(SLURM_JOB_ID="7", SLURM_STEP_NUM_TASKS="4", SLURM_PROCID="0")
    message = environment.launcher_mismatch_message(1, 4, "/site/libmpi.so.12", "mpich")
    for part in ("size 1", "/site/libmpi.so.12", "SLURM_STEP_NUM_TASKS=4", "pmi2"):
        assert part in message
    assert "pmix" in environment.launcher_mismatch_message(1, 4, "/x", "openmpi")
    set_variables(PMI_SIZE="2")
    assert "belongs to that library" in environment.launcher_mismatch_message(
        1, 2, "/x", "openmpi"
    )


WHEEL = f"{sys.prefix}/lib/libmpi.so.12"


@pytest.mark.parametrize(
    ("library", "variables", "message"),
    [
        (WHEEL, {}, ""),
        ("/site/lib/libmpi.so", {"MPICH_DIR": "/site"}, ""),
        (WHEEL, {"MPICH_DIR": "/site"}, "MPICH at /site (MPICH_DIR)"),
        (WHEEL, {"CRAY_MPICH_DIR": "/opt/cray"}, "Cray MPICH at /opt/cray"),
        (WHEEL, {"LOADEDMODULES": "gcc/13:openmpi/5.0"}, "the module openmpi/5.0"),
        (WHEEL, {"I_MPI_ROOT": sys.prefix}, ""),  # set by the wheel's own launcher
        (WHEEL, {"SLURM_JOB_ID": "7"}, "any MPI library of the site"),
        (None, {"MPICH_DIR": "/site"}, ""),
    ],
)
def test_a_wheel_that_hides_the_sites_library_is_named(library, variables, message):
    text = environment.shadowing_warning(library, variables)
    assert message in text
    assert bool(text) is bool(message)
    assert not message or "MPI4PY_LIBMPI" in text
