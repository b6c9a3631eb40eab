"""The delays that a workload's probes imply for its asynchronous contenders."""

import math

import pytest
from msgspec import structs

from dsgd_bench.config import read_study
from dsgd_bench.config.cells import open_forms
from dsgd_bench.spec.trial import ProblemSpec
from dsgd_bench.study import node_choice

CHANGES = {
    "forms.contenders": True,
    "study.ranks": 8,
    "compute.mode": "measured",
    "axes.algorithms": ["adpsgd", "dasgd"],
    "axes.slowdowns": ["none"],
}


@pytest.fixture(scope="module")
def rivals():
    """The open trials, as a workload with measured gradients has them."""
    problem = ProblemSpec("torch")
    trials = read_study("sweep", CHANGES).trials
    return {x.algorithm.kind: structs.replace(x, problem=problem) for x in trials}


def test_a_slow_all_reduce_selects_the_search_with_long_delays(rivals):
    dasgd = rivals["dasgd"]
    ratios = sorted(option.transfer_ratio for option in dasgd.choice.options)
    for all_reduce, ratio in (1e-5, ratios[0]), (100.0, ratios[-1]):
        option = open_forms.find_option(dasgd, 1, "float32", all_reduce, 0.25)
        assert option.transfer_ratio == ratio
    assert option.samples is None  # DASGD misses the target with such delays


def test_a_row_that_needs_faster_links_trains_only_for_lack_of_others(rivals):
    adpsgd, dasgd = (open_forms.take_place(rivals[x]) for x in ("adpsgd", "dasgd"))
    costs = {0: (dasgd, math.inf), 1: (adpsgd, 1.0)}
    assert set(node_choice.find_losers(costs)) == {0}
    assert not node_choice.find_losers({0: costs[0]})
