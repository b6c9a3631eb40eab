"""Warnings about ranks that ran elsewhere than the plan assumed."""

from dataclasses import replace

import pytest

from dsgd_bench.report.warnings import placement
from tests.support.gpu.gpu_nodes import gpu_runs

LARGE = {"protocol": 2, "compute.parameters": 1000}


def test_another_number_of_nodes_than_planned_is_named():
    run, *_ = gpu_runs("sgp", nodes=1)
    assert not list(placement.check_planned_nodes([run]))
    misplaced = replace(run, provenance={**run.provenance, "planned_nodes": 2})
    (text,) = placement.check_planned_nodes([run, misplaced])
    assert "put 4 ranks on 1 node, but the study was planned for 2 nodes" in text


@pytest.mark.parametrize(
    ("nodes", "settings", "warns"),
    [
        ([1], LARGE, True),
        ([2], LARGE, False),
        ([1, 2], LARGE, False),  # the smallest size of a sweep over nodes
        ([1], LARGE | {"slowdown.links.bandwidth": 1e9}, False),
        ([1], {"protocol": 2}, False),
    ],
)
def test_large_messages_need_a_link_or_a_throttle(nodes, settings, warns):
    runs = [gpu_runs("sgp", nodes=count)[0] for count in nodes]
    runs = [replace(x, trial=replace(x.trial, factors=settings)) for x in runs]
    assert bool(list(placement.check_large_messages(runs))) == warns


@pytest.mark.parametrize(
    ("algorithm", "order", "warns"),
    [
        ("sgp", "01234567", False),
        ("sgp", "04152637", True),
        ("allreduce", "041", False),
    ],
)
def test_a_graph_on_alternating_hosts_is_named(algorithm, order, warns):
    run, *_ = gpu_runs(algorithm)
    run.origin.placement[:] = [run.origin.placement[int(rank)] for rank in order]
    assert bool(list(placement.check_rank_order([run]))) == warns
