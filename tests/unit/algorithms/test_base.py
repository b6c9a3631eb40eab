"""Registry entries: plug-in adoption, servers, graphs and legacy settings."""

import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import from_plugin
from dsgd_bench.errors import ConfigError


def test_plain_generator_gets_default_facts_and_its_settings():
    def steps(x, worker, *, every: int = 3):
        yield x

    entry = from_plugin("mine", steps)
    assert (entry.name, entry.traits) == ("mine", frozenset())
    assert entry.setup({}, 4).settings == {"every": 3}


def test_servers_are_subtracted_from_workers_except_on_one_rank():
    setup = ALGORITHMS["asgd"].setup({"servers": 2}, 5)
    assert (setup.workers, setup.servers) == (3, 2)
    assert ALGORITHMS["asgd"].servers({"servers": 2}, 1) == 0


def test_rejects_directed_graph_for_undirected_algorithm():
    with pytest.raises(ConfigError, match=r"algorithm\.graph: .* static undirected"):
        ALGORITHMS["adpsgd"].graphs({"graph": "one-peer-exponential"}, 8)


def test_converts_legacy_settings():
    converted = ALGORITHMS["osgp"].convert_legacy_settings({"biased": True, "tau": 2})
    assert converted == {"weights": False, "tau": 2}
