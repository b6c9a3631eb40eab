"""The machine file as the description of the cluster for `recommend`."""

from pathlib import Path

import pytest

from dsgd_bench.cli import dispatch
from dsgd_bench.errors import ConfigError
from dsgd_bench.tools.recommender import workload
from dsgd_bench.tools.recommender.conditions import Conditions

FILE = {"profile": "nvlink-efa", "gpus_per_node": 4, "bandwidth": 1e9}


@pytest.fixture(autouse=True)
def machine_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    text = 'profile = "nvlink-efa"\nranks_per_node = 4\nlinks.bandwidth = 1e9\n'
    Path("cluster.toml").write_text(text)


@pytest.mark.parametrize(
    "given", [{}, {"profile": "ethernet-10"}, {"gpus_per_node": 2}, {"bandwidth": 5e9}]
)
def test_an_argument_replaces_only_its_own_value(given):
    asked = Conditions(nodes=2, machine="cluster.toml", **given)
    assert asked == Conditions(nodes=2, **FILE | given)


@pytest.mark.parametrize(("size", "ranks"), [({"nodes": 1}, 4), ({"ranks": 2}, 2)])
def test_a_job_on_one_node_ignores_the_links(size, ranks):
    asked = Conditions(**size, machine=Path("cluster.toml"))
    assert asked.ranks == asked.network().ranks_per_node == ranks
    assert asked.bandwidth is None


@pytest.mark.parametrize("machine", ["missing.toml", 3])
def test_an_invalid_machine_is_rejected(machine):
    with pytest.raises(ConfigError, match=str(machine)):
        Conditions(nodes=2, machine=machine)


def test_the_command_passes_the_file(monkeypatch):
    prepared = []

    def prepare(asked, _):
        prepared.append(asked)
        raise ConfigError("stop before the prediction")

    monkeypatch.setattr(workload, "prepare", prepare)
    dispatch.main(["recommend", "--nodes", "2", "--machine", "cluster.toml"])
    assert prepared == [Conditions(nodes=2, **FILE)]


def test_a_map_over_the_ranks_does_not_lose_the_links(capsys):
    words = "recommend --ranks 4 --machine cluster.toml --map ranks=8:16,slow"
    assert dispatch.main(words.split()) == 2
    assert "two or more nodes" in capsys.readouterr().err
