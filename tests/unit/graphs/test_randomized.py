"""Epidemic, random regular and Erdos-Renyi graphs."""

import numpy as np
import pytest

from dsgd_bench import graphs


def test_epidemic_samples_peers_uniformly_in_each_step() -> None:
    """Each of the 8 other ranks is drawn with probability 3/8."""
    graph = graphs.make("epidemic:3:800", 9)
    assert {len(neighbors) for phase in graph.phases for neighbors in phase} == {3}
    counts = np.zeros((9, 9))
    for phase in graph.phases:
        for rank, neighbors in enumerate(phase):
            counts[rank, list(neighbors)] += 1
    others = counts[~np.eye(9, dtype=bool)]
    # five standard deviations of a binomial distribution
    assert np.abs(others - 300).max() < 5 * (800 * 3 / 8 * 5 / 8) ** 0.5
    reached_by = {len(graph.sources(0, step)) for step in range(graph.period)}
    assert len(reached_by) > 3, "how many a rank hears from is left to chance"


@pytest.mark.parametrize(("degree", "size"), [(2, 9), (3, 16), (4, 9), (5, 6), (7, 16)])
def test_random_regular_graph_has_uniform_degree(degree: int, size: int) -> None:
    neighbors = graphs.make(f"random-regular:{degree}", size).neighbors
    assert {len(ranks) for ranks in neighbors} == {degree}


def test_random_regular_graphs_are_random() -> None:
    """There are two cubic graphs on six ranks: K(3, 3) (10 labelings), prism (60)."""
    drawn = {graphs.make(f"random-regular:3:{seed}", 6).phases for seed in range(600)}
    # 70 graphs, the rarest with a probability of about 1/70: the probability of missing
    # one in 600 draws is 70 exp(-600 / 70) = 1 %, and the seeds are fixed
    assert len(drawn) == 70


def test_erdos_renyi_edge_frequency_matches_probability() -> None:
    """A graph with 40 ranks and p = 0.3 is almost always connected."""
    edges = [
        graphs.make(f"erdos-renyi:0.3:{seed}", 40).messages_per_step() * 20
        for seed in range(50)
    ]
    # 50 times 780 draws; five standard deviations of the mean
    deviation = (780 * 0.3 * 0.7 / 50) ** 0.5
    assert np.mean(edges) == pytest.approx(780 * 0.3, abs=5 * deviation)
    assert len(set(edges)) > 10
