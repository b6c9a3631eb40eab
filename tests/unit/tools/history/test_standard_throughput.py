"""``compare`` on results of version 1 of the standard benchmark."""

import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.tools.history.regression_report import RunComparison
from dsgd_bench.tools.history.run_set import read_runs
from tests.support.studies.standard_runs import simulate_standard

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_shuffling")]


def runs_of(folder, *changes, profile="infiniband-100"):
    changes = "algorithm.kind=dasgd", "study.nodes=2", *changes
    return read_runs(simulate_standard(folder, *changes, profile=profile))


def test_machines_with_different_ranks_per_node_are_paired_by_nodes(tmp_path):
    one, eight = runs_of(tmp_path / "a"), runs_of(tmp_path / "b", profile="nvlink-efa")
    comparison = RunComparison.of(one, eight)
    changes = {c.after.first.trial.slowdown: c for c in comparison.changes}
    assert len(changes) == 3
    assert changes["none"].ratio.value == pytest.approx(1 / 8, rel=0.05)
    lines = [line.split() for line in comparison.terminal(columns=200).split("\n")]
    assert lines[1][0] == "nodes"
    assert lines[2][:3] == ["samples/s", "samples/s", "time"]
    assert lines[4][:4] == ["2", "undisturbed", "dasgd", "734"]
    assert ["ranks", "per", "node", "1", "8"] in lines
    assert ["simulated", "network", "infiniband-100", "nvlink-efa"] in lines
    assert not any(line[:1] == ["host.cpu"] for line in lines)


@pytest.mark.parametrize(
    ("change", "named"),
    [
        ("benchmark.size=large", "size large"),
        ("problem.batch=8", "problem.batch = 8"),
    ],
)
def test_different_definitions_are_refused(change, named, tmp_path):
    with pytest.raises(ConfigError, match=f"{named}.*not comparable"):
        RunComparison.of(runs_of(tmp_path / "a"), runs_of(tmp_path / "b", change))


def test_different_node_counts_are_named(tmp_path):
    two, one = runs_of(tmp_path / "a"), runs_of(tmp_path / "b", "study.nodes=1")
    with pytest.raises(ConfigError, match=r"nodes: 2.*nodes: 1.*no node count"):
        RunComparison.of(two, one)
