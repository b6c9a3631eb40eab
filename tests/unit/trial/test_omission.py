"""The reasons for which a benchmark omits a trial."""

from types import SimpleNamespace

import pytest

from dsgd_bench import problems
from dsgd_bench.arrays import HOST
from dsgd_bench.config import read_study
from dsgd_bench.trial import omission


@pytest.mark.parametrize(("gib", "fits"), [(1.0, True), (0.5, False)])
def test_a_trial_needs_the_memory_of_all_ranks_of_its_node(gib, fits, monkeypatch):
    changes = "algorithm.kind=sgp", "study.ranks=2", "compute.device=cpu"
    trial = read_study("standard", changes).trials[0]
    per_rank = int(gib * 2**30)
    monkeypatch.setattr(omission, "tightest_node", lambda _: (per_rank, 2, "a"))
    fabric = SimpleNamespace(kind="mpi", size=1)  # a single rank measures no links
    arguments = fabric, trial, problems.make(trial.problem, 0), HOST
    if fits:
        assert omission.admit(*arguments) == {}
    else:
        with pytest.raises(omission.OmittedError, match=r"memory: needs 1\.\d+ GiB"):
            omission.admit(*arguments)


@pytest.mark.parametrize(
    ("rates", "named"), [([9, 10, 10, 11], ""), ([10, 10, 2, 1], "from c to d")]
)
def test_a_slow_link_is_named_in_the_reason(rates, named):
    ring = [((rank - 1) % 4, rate) for rank, rate in enumerate(rates)]
    remark = omission.describe_slowest_link(ring, "abcd")
    assert named in remark if named else not remark
