"""Studies that are sized by nodes, or by the job that runs them."""

import pytest

from dsgd_bench.config import networks, read_study
from dsgd_bench.config.cluster import Cluster
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.trial import Trial


def tables(**size):
    return {
        "study": {"budget": {"steps": 5}, **size},
        "problem": {"kind": "quadratic"},
        "algorithm": {"kind": "allreduce"},
        "compute": {"mode": "emulated", "seconds": 0.01},
    }


def sizes(study):
    return sorted((trial.planned_nodes, trial.mpi_ranks) for trial in study.trials)


@pytest.mark.parametrize(
    ("size", "layout", "expected"),
    [
        ({"nodes": [1, 4]}, {"node_sizes": [8]}, [(1, 8), (4, 32)]),
        ({"nodes": [1, 2]}, {"allocation": [3, 2, 2]}, [(1, 3), (2, 5)]),
        ({"nodes": 2}, {"allocation": [2, 2], "node_sizes": [8]}, [(2, 4)]),
        ({"nodes": 3, "ranks": "all"}, {"allocation": [2] * 8}, [(3, 6)]),
        ({"nodes": 2, "ranks_per_worker": 4}, {}, [(2, 8)]),
        ({"ranks": "all"}, {"allocation": [2, 1]}, [(2, 3)]),
        ({"ranks": "all"}, {"node_sizes": [2]}, [(4, 8)]),
        ({"ranks": [2, "all"]}, {"allocation": [3, 3]}, [(0, 2), (2, 6)]),
    ],
)
def test_the_ranks_follow_from_the_nodes(size, layout, expected):
    assert sizes(read_study(tables(**size), **layout)) == expected


def test_an_override_of_the_size_replaces_the_other_unit():
    by_nodes = read_study(tables(ranks=3), ["study.nodes=2"], node_sizes=[4])
    assert sizes(by_nodes) == [(2, 8)]
    assert sizes(read_study(by_nodes, ["study.ranks=3"])) == [(0, 3)]


def test_equal_ranks_on_other_nodes_are_another_trial():
    def only_id(size, **layout):
        (trial,) = read_study(tables(**size), **layout).trials
        assert Trial.from_json(trial.to_json()) == trial
        return trial_id(trial)

    two_nodes = only_id({"ranks": "all"}, allocation=[2, 2])
    assert two_nodes == only_id({"nodes": 2}, node_sizes=[2])  # srun and submit agree
    others = only_id({"ranks": "all"}, allocation=[4]), only_id({"ranks": 4})
    assert len({two_nodes, *others}) == 3


def test_a_study_of_ranks_is_stored_without_nodes():
    (trial,) = read_study(tables(ranks=4), allocation=[2, 2]).trials
    assert "nodes" not in trial.to_stored()


def test_a_node_can_be_one_worker():
    study = read_study(tables(nodes=3, ranks_per_worker="node"), allocation=[4] * 4)
    assert [(trial.ranks, trial.ranks_per_worker) for trial in study.trials] == [(3, 4)]


def test_a_simulation_takes_the_nodes_of_its_network():
    own = tables(nodes=[2, 8]) | {"network": {"ranks_per_node": 4}}
    assert sizes(read_study(own, allocation=[3, 3])) == [(2, 8), (8, 32)]
    name = "nvlink-infiniband"
    simulated = networks.with_simulated_network(
        read_study(tables(nodes=2)), Cluster(name)
    )
    same = networks.with_simulated_network(read_study(tables(ranks=16)), Cluster(name))
    assert simulated.trials == same.trials


def test_a_network_of_links_keeps_the_nodes_of_a_machine():
    study = read_study(tables(nodes=2), node_sizes=[3])
    assert sizes(networks.with_simulated_network(study)) == [(2, 6)]


def test_node_counts_can_be_excluded_and_zipped():
    study = tables(nodes=[1, 2, 4], zip=[["nodes", "problem.batch"]])
    study["problem"]["batch"] = [8, 4, 2]
    study["exclude"] = [{"when": {"nodes": 2}, "reason": "unavailable"}]
    trials = read_study(study, node_sizes=[2]).trials
    assert {(trial.nodes, trial.problem.batch) for trial in trials} == {(1, 8), (4, 2)}


@pytest.mark.parametrize(
    ("size", "message"),
    [
        ({}, "study.ranks is missing"),
        ({"ranks": 4, "nodes": 2}, "both set"),
        ({"ranks": "every"}, 'at least 1, or "all"'),
        ({"nodes": 0}, "study.nodes is 0"),
        ({"nodes": "all"}, "study.nodes is"),
        ({"nodes": []}, "study.nodes is an empty list"),
        ({"nodes": 50_000}, "exceed the limit"),
        ({"nodes": 1, "ranks_per_worker": 3}, "does not divide the 64 ranks"),
    ],
)
def test_invalid_sizes_are_rejected(size, message):
    with pytest.raises(ConfigError, match=message):
        read_study(tables(**size), node_sizes=[64])
