"""The reasons for which a benchmark omits a trial."""

import sys
from types import SimpleNamespace

import pytest

from dsgd_bench import problems
from dsgd_bench.arrays import HOST
from dsgd_bench.config import read_study
from dsgd_bench.trial.standard import omission


@pytest.mark.parametrize(("gib", "fits"), [(1.0, True), (0.5, False)])
def test_a_trial_needs_the_memory_of_all_ranks_of_its_node(gib, fits, monkeypatch):
    changes = "algorithm.kind=sgp", "study.ranks=2", "compute.device=cpu"
    trial = read_study("standard-1", changes).trials[0]
    per_rank = int(gib * 2**30)
    monkeypatch.setattr(omission, "tightest_node", lambda _: (per_rank, 2, "a"))
    fabric = SimpleNamespace(kind="mpi", size=1)  # a single rank measures no links
    arguments = fabric, trial, problems.make(trial.problem, 0), HOST
    if fits:
        assert omission.admit(*arguments) == (0.0, [])
    else:
        with pytest.raises(omission.OmittedError, match=r"memory: needs 1\.\d+ GiB"):
            omission.admit(*arguments)


def test_host_memory_includes_the_slots_and_the_send_buffer_that_osgp_pins():
    changes = "algorithm.kind=osgp", "study.ranks=4", "compute.device=cuda"
    trial = read_study("standard-1", changes).trials[0]
    assert omission.memory_needed(trial, 100, 2) == 2 * (3 + 4 + 1) * 100


@pytest.fixture
def admit_with_rates(monkeypatch):
    """Admit OD-SGD, which needs 818 Mbit/s; each measurement takes a pair of rates."""
    changes = "algorithm.kind=odsgd", "study.ranks=2", "compute.device=cpu"
    trial = read_study("standard-1", changes).trials[0]
    fabric = SimpleNamespace(kind="mpi", size=2, nodes=lambda: ["a", "b"])
    monkeypatch.setattr(omission, "tightest_node", lambda _: None)

    def admit(pairs):
        def measure(*_):
            return [(1 - rank, 1e6 * rate) for rank, rate in enumerate(pairs.pop(0))]

        module = SimpleNamespace(measure_link_rates=measure)
        monkeypatch.setitem(sys.modules, "dsgd_bench.fabric.mpi.link_rates", module)
        found = omission.admit(fabric, trial, problems.make(trial.problem, 0), HOST)
        return [rate / 1e6 for _, rate in found[1]]

    return admit


@pytest.mark.parametrize("pairs", [[(975, 970)], [(700, 700), (975, 600), (650, 970)]])
def test_a_brief_disturbance_of_the_links_omits_no_trial(pairs, admit_with_rates):
    assert admit_with_rates(list(pairs)) == [975, 970]


@pytest.mark.parametrize(
    ("rate", "measurements"), [(700, 1 + omission.MAX_REMEASUREMENTS), (100, 1)]
)
def test_only_links_near_the_limit_are_measured_again(
    rate, measurements, admit_with_rates
):
    pairs = [(rate, rate)] * measurements
    with pytest.raises(omission.OmittedError, match="traffic"):
        admit_with_rates(pairs)
    assert not pairs


@pytest.mark.parametrize(
    ("rates", "named"), [([9, 10, 10, 11], ""), ([10, 10, 2, 1], "from c to d")]
)
def test_a_slow_link_is_named_in_the_reason(rates, named):
    ring = [((rank - 1) % 4, rate) for rank, rate in enumerate(rates)]
    remark = omission.describe_slowest_link(ring, "abcd")
    assert named in remark if named else not remark
