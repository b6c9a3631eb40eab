"""Detection of launchers that do not start an MPI job."""

import pytest

from dsgd_bench.errors import LaunchError
from dsgd_bench.fabric.mpi import initialization
from dsgd_bench.host import environment
from dsgd_bench.pytorch.job import user_loop
from dsgd_bench.pytorch.torchrun import placement, startup

TORCHRUN = {"TORCHELASTIC_RUN_ID": "none", "LOCAL_RANK": "1", "WORLD_SIZE": "2"}
SHARED_STORE = {"TORCHELASTIC_USE_AGENT_STORE": "True"}


@pytest.fixture
def set_variables(monkeypatch):
    """Return a function that sets variables in an environment without a launcher."""
    for name in (*TORCHRUN, *SHARED_STORE, "RANK", *environment.INTEGER_VARIABLES):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("sys.argv", ["scripts/train.py"])

    def set_all(variables):
        for name, value in variables.items():
            monkeypatch.setenv(name, value)

    return set_all


@pytest.mark.parametrize(
    ("variables", "message"),
    [
        ({"LOCAL_RANK": "0", "WORLD_SIZE": "2"}, r"`mpiexec -n 2 python train\.py`"),
        (TORCHRUN, "torchrun's variable RANK is not set"),
        (TORCHRUN | SHARED_STORE, "torchrun's variable RANK is not set"),
    ],
)
def test_launchers_without_a_store_are_rejected(set_variables, variables, message):
    set_variables(variables)
    connect = startup.initialize_mpi if placement.is_active() else user_loop.connect
    with pytest.raises(LaunchError, match=message):
        connect()


@pytest.mark.parametrize(
    "library", ["Open MPI v5.0.11, package: Open MPI", "CRAY MPICH version 8.1.28"]
)
def test_a_library_that_cannot_join_is_named(set_variables, monkeypatch, library):
    numbers = dict.fromkeys((*placement.NUMBERS, "MASTER_ADDR"), "1")
    set_variables(numbers | TORCHRUN | SHARED_STORE)
    monkeypatch.setattr(initialization, "load_library", lambda: library)
    remedy = r"`mpiexec -n 2` or srun, or .*pip install mpich"
    with pytest.raises(LaunchError, match=f"{library[:12]}.*{remedy}"):
        startup.initialize_mpi()


@pytest.mark.parametrize(
    "variables",
    [
        {},
        TORCHRUN | {"WORLD_SIZE": "1"},
        {"WORLD_SIZE": "8"},
        {"LOCAL_RANK": "1", "WORLD_SIZE": "2", "PMI_RANK": "1"},
    ],
)
def test_one_process_and_mpi_launchers_are_accepted(set_variables, variables):
    set_variables(variables)
    user_loop.reject_torch_launcher()
