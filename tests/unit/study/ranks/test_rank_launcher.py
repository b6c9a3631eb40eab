"""The choice between waiting ranks and new ones, without starting a process."""

from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.ranks.rank_launcher import RankLauncher
from tests.support.runs import synthetic


@pytest.mark.parametrize(
    ("changes", "launches"),
    [({}, 1), ({"env": {"ANY_VARIABLE": "1"}}, 2), ({"ranks": 3}, 2)],
)
def test_only_a_trial_of_the_series_gets_the_waiting_ranks(
    changes, launches, tmp_path, monkeypatch
):
    start = Mock()
    monkeypatch.setattr(RankLauncher, "_start", start)
    first, second = map(synthetic.make_trial, ("allreduce", "sgp"))
    with RankLauncher() as launcher:
        for trial in (first, replace(second, **changes)):
            job = Mock(trial=trial, machine=Machine())
            launcher.run(job, TrialFolder(tmp_path), [first, second], print)
    assert start.call_count == launches
