"""Recommendations for nodes of several GPUs and models given by their parameters."""

import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.prediction.cluster import Cluster


def test_each_node_is_one_worker():
    requested = Conditions(nodes=64, parameters="7B", profile="nvlink-efa")
    assert (requested.ranks, requested.workers) == (512, 64)
    assert requested.network().wire_bytes == requested.bytes == 14 * 10**9
    assert requested.gradient_time == 0.87


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"nodes": 2, "gpus_per_node": 4, "ranks": 4}, "have 8 ranks, not 4"),
        ({"ranks": 6, "gpus_per_node": 4}, "do not fill nodes of 4 GPUs"),
        ({"nodes": 2, "profile": "mine.json"}, "give --gpus-per-node"),
        ({"nodes": 2, "gpus_per_node": 4, "ranks_per_worker": 8}, "within a node"),
        ({"ranks": 8, "ranks_per_worker": "all"}, "ranks_per_worker"),
        ({"ranks": 2, "precision": "fp16"}, "needs a number of parameters"),
        ({"ranks": 2, "parameters": "7B", "bytes": 100}, "either --parameters or"),
        ({"ranks": 2, "parameters": "7B", "precision": "int4"}, "precision"),
    ],
)
def test_rejects_conflicting_conditions(values, message):
    with pytest.raises(ConfigError, match=message):
        Cluster(Conditions(**values))
