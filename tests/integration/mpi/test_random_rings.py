"""The probe of random rings, on ranks that pretend to be on a host each."""

import pytest
from mpi4py import MPI

from dsgd_bench.fabric.mpi import random_rings
from dsgd_bench.fabric.mpi.fabric import MpiFabric
from dsgd_bench.fabric.ring_orders import RINGS
from dsgd_bench.spec.ring_probe import PROBE_KEY
from dsgd_bench.trial.standard.job_probe import probe_network

pytestmark = pytest.mark.mpi(min_size=3)


@pytest.fixture
def probe(monkeypatch, tmp_path):
    monkeypatch.setattr(MPI, "Get_processor_name", lambda: f"n{MPI.COMM_WORLD.rank}")
    monkeypatch.setattr(random_rings, "PASSES", 1)
    monkeypatch.setattr(random_rings, "TIMEOUT_SECONDS", 100)
    fabric = MpiFabric(MPI.COMM_WORLD)

    def run():
        provenance = probe_network(fabric, [(0, 1e6)] * fabric.size, 1000, tmp_path)
        return fabric.gather(provenance)[0][PROBE_KEY]

    yield run
    fabric.close()


def test_every_rank_sends_once_in_each_ring(probe):
    record = probe()
    assert (len(record["rings"]), record["failure"]) == (RINGS, "")
    for ring in record["rings"]:
        senders, rates, round_trips = zip(*ring, strict=True)
        assert sorted(senders) == list(range(MPI.COMM_WORLD.size))
        assert all(0 < x < float("inf") for x in rates + round_trips)


@pytest.mark.parametrize(
    ("error", "failure"),
    [(TimeoutError(), "timed out"), (MPI.Exception(MPI.ERR_OTHER), "failed with MPI")],
)
def test_the_ranks_go_on_if_one_never_answers(probe, monkeypatch, error, failure):
    def fail(*_):
        raise error

    with monkeypatch.context() as patch:
        patch.setattr(random_rings, "TIMEOUT_SECONDS", 0.2)
        if MPI.COMM_WORLD.rank == 1:
            patch.setattr(random_rings._RingTimer, "ping", fail)
        record = probe()
    assert probe()["rings"]
    assert record["failure"].startswith(failure)


def test_a_probe_that_crashed_is_skipped_once(probe, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(random_rings, "probe_rings", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            probe()
    assert "interrupted" in probe()["failure"]
    assert probe()["rings"]
