"""The preflight's test of the data, on simulated windows that can be damaged."""

import pytest

from dsgd_bench.errors import FabricError
from dsgd_bench.fabric.data_check import check_transfers
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.fabric.virtual.strict_window import StrictWindow
from dsgd_bench.io.machine_faults import read_failure, with_host


def check(nodes):
    """Return the error of each rank, if any."""

    def work(fabric):
        fabric.nodes = lambda: list(nodes)
        try:
            return check_transfers(fabric)
        except FabricError as error:
            return str(error)

    return World(len(nodes)).run(work)


@pytest.mark.parametrize("nodes", ["a", "aa", "ab", "aab"])
def test_intact_transfers_pass(nodes):
    assert check(nodes) == [None] * len(nodes)


@pytest.mark.parametrize("damage", ["stale", "zeroed", "last element"])
def test_wrong_data_from_one_rank_fails_on_all(damage, monkeypatch):
    intact_get, earlier = StrictWindow.get, []

    def get(window, rank, part, out):
        intact_get(window, rank, part, out)
        window.flush(rank)
        if rank == 0:
            earlier.append(out.copy())
            if damage == "stale":
                out[:] = earlier[0]
            else:
                out[0 if damage == "zeroed" else -1 :] = 0

    monkeypatch.setattr(StrictWindow, "get", get)
    (message,) = set(check("aab"))
    assert "test reads on host b," in message
    assert "export UCX_MEM_EVENTS=n" in message
    assert "UCX_MEM_EVENTS=n" in read_failure(message).fault.remedy
    assert with_host(message) == message
