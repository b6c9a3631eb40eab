"""The diagnosis of simulated jobs, from their traces and their network's settings."""

import pytest

import dsgd_bench as db
from dsgd_bench.report import read_report
from dsgd_bench.tools.standard.diagnosis import diagnose_benchmark
from dsgd_bench.trial import gradient_time
from tests.support.runs.marked_runs import GRADIENT_SECONDS, RANK_RATE

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_shuffling")]

SHORT = (
    "network.preset=ethernet-25",
    "study.nodes=4",
    "study.repeats=1",
    "study.budget.seconds=2",
    "benchmark.max_batch=512",
    "algorithm.kind=allreduce",
)


def simulate(folder, *changes):
    db.simulate(db.read_study("standard", [*SHORT, *changes]), results=folder)
    return read_report(folder / "standard").studies[0].rows


def test_injected_delays_are_recorded_apart_and_are_no_finding(tmp_path):
    runs = simulate(tmp_path)
    times = next(run.times for run in runs if run.trial.slow_factor == 3)
    assert times.sample_seconds == pytest.approx([1 / RANK_RATE] * 4)
    assert times.injected_seconds == pytest.approx([2 / RANK_RATE, 0, 0, 0])
    assert not any(diagnose_benchmark(part).findings for part in [runs, *zip(runs)])


def test_random_gradient_times_are_no_finding(tmp_path):
    changes = "compute.distribution=lognormal", "compute.variation=0.38"
    assert not diagnose_benchmark(
        simulate(tmp_path, "study.nodes=16", *changes)
    ).findings


def test_a_slow_rank_and_a_slow_link_are_named_by_node(tmp_path, monkeypatch):
    def for_rank(_, *, rank, **__):
        return gradient_time.ConstantTimes(GRADIENT_SECONDS * (2 if rank == 5 else 1))

    monkeypatch.setattr(gradient_time, "for_rank", for_rank)
    changes = "network.ranks_per_node=2", 'network.rates=["0,1,10e9"]'
    found = diagnose_benchmark(simulate(tmp_path, *changes))
    assert [x.hosts for x in found.findings] == [("node02",), ("node01",)]
    assert found.paces == pytest.approx([1, 1, 1, 1, 1, 2, 1, 1])
    assert (found.ring_rate, found.healthy_rate) == pytest.approx((10e9, 25e9))


def test_interleaved_racks_are_put_in_order(tmp_path):
    cables = 'network.topology.cables=["0,a,", "1,b,", "2,a,", "3,b,", "a,b,20e9"]'
    found = diagnose_benchmark(
        simulate(tmp_path, "network.topology.kind=cables", cables)
    )
    assert found.host_order == ("node00", "node02", "node01", "node03")
    assert (found.ring_rate, found.reordered_rate) == pytest.approx((10e9, 20e9))


@pytest.mark.exhaustive
def test_random_gradient_times_of_256_ranks_are_no_finding(tmp_path):
    changes = "compute.distribution=lognormal", "compute.variation=1.0"
    size = "study.nodes=256", "benchmark.max_batch=8192", "study.repeats=3"
    runs = simulate(tmp_path, "slowdown.kind=none", *size, *changes)
    assert not any(diagnose_benchmark(part).findings for part in [runs, *zip(runs)])
