"""Communication graphs for every number of ranks, especially the smallest."""

import time
from collections.abc import Callable, Iterable
from math import log, pi
from pathlib import Path

import numpy as np
import pytest

from dsgd_bench import graphs
from dsgd_bench.errors import ConfigError
from dsgd_bench.graphs import EXAMPLES, GRAPHS, Graph

SIZES = range(1, 18)

NAMES = (
    *EXAMPLES,
    "one-peer-exponential:2",
    "one-peer-exponential:3",
    "one-peer-random:40:3",
    "epidemic:3:20:1",
    "random-regular:2",
    "random-regular:4:7",
    "erdos-renyi:0.3:1",
)

SIZE_RESTRICTED = (
    "bipartite-exponential",
    "hypercube",
    "one-peer-bipartite",
    "random-regular",
)


def graphs_of_sizes(name: str, sizes: Iterable[int] = SIZES) -> list[Graph]:
    """Return the named graph for each size; only `SIZE_RESTRICTED` may reject a size."""
    actual = []
    for size in sizes:
        try:
            graph = graphs.make(name, size)
        except ConfigError:
            if name.partition(":")[0] not in SIZE_RESTRICTED:
                raise
        else:
            assert (graph.name, graph.size) == (name, size)
            actual.append(graph)
    assert len(actual) > 2
    return actual


ALL_GRAPHS = {name: graphs_of_sizes(name) for name in NAMES}

on_all_sizes = pytest.mark.parametrize("made", ALL_GRAPHS.values(), ids=ALL_GRAPHS)

DIRECTED = ("exponential", "one-peer-exponential", "epidemic")

UNDIRECTED = {
    name: made
    for name, made in ALL_GRAPHS.items()
    if name.partition(":")[0] not in DIRECTED
}

STATIC = {name: made for name, made in UNDIRECTED.items() if "one-peer" not in name}

undirected = pytest.mark.parametrize("made", UNDIRECTED.values(), ids=UNDIRECTED)

undirected_and_fixed = pytest.mark.parametrize("made", STATIC.values(), ids=STATIC)


def hop_counts(graph: Graph, start: int) -> dict[int, int]:
    """Return the hop count to every rank reachable in one or more schedule cycles."""
    reached, edge, hops = {start: 0}, [start], 0
    while edge:
        hops += 1
        edge = [j for i in edge for j in graph.neighbors[i] if j not in reached]
        reached.update(dict.fromkeys(edge, hops))
    return reached


# --- every graph


@on_all_sizes
def test_no_self_loops_or_duplicate_neighbors(made: list[Graph]) -> None:
    for graph in made:
        assert graph.period == len(graph.phases)
        for phase in (*graph.phases, graph.neighbors):
            assert len(phase) == graph.size
            for rank, neighbors in enumerate(phase):
                assert rank not in neighbors
                assert list(neighbors) == sorted(set(neighbors))
                assert set(neighbors) <= set(range(graph.size))


@on_all_sizes
def test_sources_are_the_inverse_of_targets(made: list[Graph]) -> None:
    for graph in made:
        ranks, period = range(graph.size), graph.period
        for step in range(2 * period):
            sent = {(i, j) for i in ranks for j in graph.targets(i, step)}
            received = {(i, j) for j in ranks for i in graph.sources(j, step)}
            assert sent == received
            for rank in ranks:
                sources = list(graph.sources(rank, step))
                assert sources == sorted(sources)
                assert graph.targets(rank, step) == graph.targets(rank, step + period)


@on_all_sizes
def test_is_strongly_connected(made: list[Graph]) -> None:
    for graph in made:
        reached = [len(hop_counts(graph, rank)) for rank in range(graph.size)]
        assert reached == [graph.size] * graph.size


@on_all_sizes
def test_only_a_single_rank_has_no_neighbors(made: list[Graph]) -> None:
    for graph in made:
        alone = graph.size % 2 if "one-peer-random" in graph.name else graph.size == 1
        for phase in graph.phases:
            idle = sum(not neighbors for neighbors in phase)
            if "one-peer-exact" in graph.name:  # some ranks may be idle, but not all
                assert graph.size == 1 or idle < graph.size
            else:
                assert idle == alone
        assert (graph.messages_per_step() > 0) == (graph.size > 1)
        assert (graph.reach() > 0) == (graph.size > 1)


@on_all_sizes
@pytest.mark.slow
def test_shares_are_column_stochastic_and_follow_edges(made: list[Graph]) -> None:
    for graph in made:
        for step, phase in enumerate(graph.phases):
            p = graph.shares(step)
            # rounding error of a sum of at most seventeen numbers below one
            np.testing.assert_allclose(p.sum(axis=0), 1.0, rtol=0, atol=1e-14)
            for j, targets in enumerate(phase):
                assert np.flatnonzero(p[:, j]).tolist() == sorted([j, *targets])
                if not graph.averages:
                    equal = 1 / (1 + len(targets))
                    np.testing.assert_allclose(p[p[:, j] > 0, j], equal)


@on_all_sizes
def test_reach_is_the_exact_dissemination_time(made: list[Graph]) -> None:
    for graph in made:
        arrived = []
        for start in range(graph.period):
            reached_by, steps = np.eye(graph.size), 0
            while not reached_by.all():
                reached_by = graph.shares(start + steps) @ reached_by
                steps += 1
            arrived.append(steps)
        assert graph.reach() == max(arrived)


@on_all_sizes
def test_graph_is_determined_by_name_and_size(made: list[Graph]) -> None:
    for graph in made:
        assert graphs.make(graph.name, graph.size) == graph


# --- undirected graphs


@undirected
def test_undirected_neighbors_are_symmetric(made: list[Graph]) -> None:
    for graph in made:
        assert not graph.directed
        for neighbors in graph.phases:
            assert all(
                i in neighbors[j] for i in range(graph.size) for j in neighbors[i]
            )


@undirected_and_fixed
def test_static_graph_has_same_neighbors_in_every_step(
    made: list[Graph],
) -> None:
    for graph in made:
        assert (graph.neighbors,) == graph.phases
        assert not graph.changing


@undirected
@pytest.mark.slow
def test_weights_are_doubly_stochastic(made: list[Graph]) -> None:
    for graph in made:
        for step, neighbors in enumerate(graph.phases):
            w = graph.weights(step)
            # rounding error of a sum of at most seventeen numbers below one
            np.testing.assert_allclose(w.sum(axis=0), 1.0, rtol=0, atol=1e-14)
            np.testing.assert_allclose(w.sum(axis=1), 1.0, rtol=0, atol=1e-14)
            np.testing.assert_array_equal(w, w.T)
            assert w.min() > -1e-14
            for i, j in zip(*np.nonzero(w), strict=True):
                assert i == j or j in neighbors[i]
            for rank in range(graph.size):
                row = np.zeros(graph.size)
                for j, weight in graph.weights_of(rank, step).items():
                    row[j] = weight
                np.testing.assert_array_equal(row, w[rank])


@undirected_and_fixed
def test_reach_of_undirected_graph_is_its_diameter(made: list[Graph]) -> None:
    for graph in made:
        far = [max(hop_counts(graph, rank).values()) for rank in range(graph.size)]
        assert graph.reach() == max(far)


# --- spectral gaps known by formula


def fourier_angles(size: int) -> np.ndarray:
    return 2 * pi * np.arange(size) / size


def gap_from_eigenvalues(eigenvalues: np.ndarray) -> float:
    """Return 1 - |second-largest eigenvalue|; the input includes the eigenvalue 1."""
    return float(1 - np.sort(np.abs(np.ravel(eigenvalues)))[-2])


def ring_gap(size: int) -> float:
    """The eigenvalues are (1 + 2 cos(2 pi k / n)) / 3; two ranks mix in one step."""
    return (
        gap_from_eigenvalues((1 + 2 * np.cos(fourier_angles(size))) / 3)
        if size > 2
        else 1.0
    )


def hypercube_gap(size: int) -> float:
    """The eigenvalues are 1 - 2 k / (q + 1), each with multiplicity q choose k."""
    q = size.bit_length() - 1
    return 2 / (q + 1) if size > 1 else 1.0


def star_gap(size: int) -> float:
    """A leaf's self-weight 1 - 1/n is the eigenvalue of differences between leaves."""
    return 1 / size if size > 2 else 1.0


FORMULAS: dict[str, Callable[[int], float]] = {
    "ring": ring_gap,
    "complete": lambda size: 1.0,
    "hypercube": hypercube_gap,
    "star": star_gap,
}


@pytest.mark.parametrize("name", FORMULAS)
def test_gap_matches_closed_form(name: str) -> None:
    for graph in ALL_GRAPHS[name]:
        # rounding error of the eigenvalues of a 17 x 17 matrix
        known = pytest.approx(FORMULAS[name](graph.size), abs=1e-13)
        assert graph.spectral_gap() == known, graph.size


@pytest.mark.parametrize(("rows", "columns"), [(3, 3), (3, 4), (3, 5), (4, 4), (4, 5)])
def test_torus_gap_matches_closed_form(rows: int, columns: int) -> None:
    """With weights of 1/5, the eigenvalues are (1 + 2 cos a + 2 cos b) / 5."""
    a, b = np.meshgrid(np.cos(fourier_angles(rows)), np.cos(fourier_angles(columns)))
    gap = graphs.make(f"torus:{rows}x{columns}", rows * columns).spectral_gap()
    assert gap == pytest.approx(
        gap_from_eigenvalues((1 + 2 * a + 2 * b) / 5), abs=1e-13
    )


@pytest.mark.parametrize("size", [5, 6, 8, 12, 16])
def test_exponential_gap_matches_closed_form(size: int) -> None:
    """All ranks use the same hop distances, so the mixing matrix is circulant."""
    hops = [0] + [hop for hop in (1, 2, 4, 8) if hop < size]
    means = np.mean([np.exp(1j * hop * fourier_angles(size)) for hop in hops], axis=0)
    gap = graphs.make("exponential", size).spectral_gap()
    assert gap == pytest.approx(gap_from_eigenvalues(means), abs=1e-13)


@pytest.mark.parametrize("name", [*EXAMPLES, "one-peer-exponential:2"])
@pytest.mark.slow
def test_gap_matches_dense_eigenvalues(name: str) -> None:
    for graph in graphs_of_sizes(name, (2, 6, 16, 27, 64, 300, 512)):
        averaging = graph.shares if graph.directed else graph.weights
        cycle = np.eye(graph.size)
        for step in range(graph.period):
            cycle = averaging(step) @ cycle
        second = np.sort(np.abs(np.linalg.eigvals(cycle)))[-2]
        gap = 1 - second ** (1 / graph.period)
        exact = second < 1e-9  # taking the root amplifies rounding error
        # the iteration stops within 1e-6, and three digits are printed
        expected = pytest.approx(1 if exact else gap, abs=1e-5)
        assert graph.spectral_gap() == expected, graph.size


def test_directed_edge_list_gap_matches_dense_eigenvalues(
    tmp_path: Path,
) -> None:
    random = np.random.default_rng(1)
    lines = {(k, (k + 1) % 300) for k in range(300)}
    lines |= {(k, (k + 7) % 300) for k in random.integers(300, size=400).tolist()}
    path = tmp_path / "edges"
    path.write_text("".join(f"{a} {b}\n" for a, b in sorted(lines)))
    graph = graphs.make(f"file:{path}", 300)
    second = np.sort(np.abs(np.linalg.eigvals(graph.shares())))[-2]
    assert graph.spectral_gap() == pytest.approx(1 - second, abs=1e-5)


@pytest.mark.parametrize(
    ("name", "size", "expected_text"),
    [
        ("one-peer-exponential:999999999", 100_000, "the limit is 4,000,000"),
        (f"one-peer-exponential:{'9' * 5000}", 4, "of at most 18 digits"),
        ("one-peer-exact:999", 100_000, "the limit is"),
        ("random-regular:9999", 100_000, "the limit is"),
        (f"random-regular:3:{'9' * 5000}", 4, "of at most 18 digits"),
        ("random-regular:2", 100_000, "the limit is"),
        ("erdos-renyi:0.5", 100_000, "the limit is"),
        ("erdos-renyi:1e-9", 100_000, "the limit is 500,000,000"),
        ("erdos-renyi:nan", 4, "use a number above 0"),
        (f"torus:{'9' * 5000}x1", 4, "of at most 18 digits"),
    ],
)
def test_rejects_infeasible_graph_quickly(
    name: str, size: int, expected_text: str
) -> None:
    started = time.process_time()
    with pytest.raises(ConfigError, match=expected_text):
        graphs.make(name, size)
    assert time.process_time() - started < 10


def test_time_varying_gap_is_per_step() -> None:
    """For 3 ranks and hops 1 and 2, two steps give |1 + e^(ia)| |1 + e^(2ia)| / 4.

    This product is 1/4.
    """
    graph = graphs.make("one-peer-exponential", 3)
    assert graph.changing
    assert graph.spectral_gap() == pytest.approx(1 - (1 / 4) ** (1 / 2), abs=1e-13)


# --- exponential graphs


@pytest.mark.parametrize("q", [1, 2, 3, 4, 5])
def test_one_peer_averages_powers_of_two_exactly(q: int) -> None:
    graph = graphs.make("one-peer-exponential", 2**q)
    product = np.eye(2**q)
    for step in range(q):
        product = graph.shares(step) @ product
    np.testing.assert_array_equal(product, np.full((2**q, 2**q), 2.0**-q))
    assert graph.period == graph.reach() == q
    assert graph.spectral_gap() == 1.0
    assert graph.messages_per_step() == 1


@pytest.mark.parametrize("size", [3, 9])
def test_two_peers_average_powers_of_three_exactly(size: int) -> None:
    graph = graphs.make("one-peer-exponential:2", size)
    product = np.eye(size)
    for step in range(graph.period):
        product = graph.shares(step) @ product
    # rounding error of two products of thirds
    np.testing.assert_allclose(product, 1 / size, rtol=1e-15)
    assert graph.messages_per_step() == 2
    assert graph.spectral_gap() == pytest.approx(1.0, abs=1e-13)


def test_peers_match_published_schedule() -> None:
    """Hops j (p + 1)**i for j = 1 ... p, as long as (p + 1)**i is below n."""
    hops = [phase[0] for phase in graphs.make("one-peer-exponential", 17).phases]
    assert hops == [(1,), (2,), (4,), (8,), (16,)]
    hops = [phase[0] for phase in graphs.make("one-peer-exponential:2", 17).phases]
    assert hops == [(1, 2), (3, 6), (1, 9)]  # 18 mod 17 = 1
    hops = [phase[0] for phase in graphs.make("one-peer-exponential:3", 8).phases]
    assert hops == [(1, 2, 3), (4,)]  # 8 mod 8 = 0, and 12 mod 8 = 4
    assert graphs.make("exponential", 17).neighbors[16] == (0, 1, 3, 7, 15)


@pytest.mark.parametrize("size", [2, 4, 6, 8, 10, 12, 14, 16])
def test_bipartite_graph_joins_even_and_odd_ranks(size: int) -> None:
    for rank, neighbors in enumerate(
        graphs.make("bipartite-exponential", size).neighbors
    ):
        assert all((rank - j) % 2 == 1 for j in neighbors)


def test_bipartite_hops_are_one_and_powers_of_two_plus_one() -> None:
    neighbors = graphs.make("bipartite-exponential", 16).neighbors[0]
    assert neighbors == (1, 3, 5, 11, 13, 15)
    neighbors = graphs.make("bipartite-exponential", 36).neighbors[0]
    assert neighbors == (1, 3, 5, 9, 17, 19, 27, 31, 33, 35)


# --- one peer at a time


@pytest.mark.parametrize("name", ["one-peer-bipartite", "one-peer-random"])
def test_one_peer_matchings_change_in_every_step(
    name: str,
) -> None:
    graph = graphs.make(name, 16)
    assert graph.messages_per_step() == 1
    assert len(set(graph.phases)) == graph.period > 1


def test_one_peer_bipartite_covers_bipartite_neighbors() -> None:
    one = graphs.make("one-peer-bipartite", 36)
    assert one.neighbors == graphs.make("bipartite-exponential", 36).neighbors
    assert [phase[0] for phase in one.phases][:5] == [(1,), (3,), (5,), (9,), (17,)]


@pytest.mark.parametrize("peers", [1, 2, 3, 5])
def test_one_period_averages_any_number_of_ranks(peers: int) -> None:
    """The number of steps and the peers per step stay within the paper's bounds."""
    for size in range(2, 41):
        graph = graphs.make(f"one-peer-exact:{peers}", size)
        product = np.eye(size)
        for step in range(graph.period):
            product = graph.weights(step) @ product
        # rounding error of a few products of numbers below one
        np.testing.assert_allclose(product, 1 / size, rtol=0, atol=1e-14)
        assert graph.period <= 2 * log(size, peers + 1) + 2
        assert (
            max(len(neighbors) for phase in graph.phases for neighbors in phase)
            <= peers
        )


# --- other graphs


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


def test_reach_matches_known_values() -> None:
    actual = {name: graphs.make(name, 64).reach() for name in EXAMPLES[:-2]}
    assert actual == {
        "ring": 32,
        "torus": 8,
        "hypercube": 6,
        "complete": 1,
        "star": 2,
        "bipartite-exponential": 4,
        "one-peer-bipartite": 11,
        "one-peer-random": 10,
        "one-peer-exact": 6,
        "exponential": 6,
        "one-peer-exponential": 6,
        "epidemic": 16,
    }


@pytest.mark.parametrize("size", SIZES)
def test_ring_reach_is_half_the_size(size: int) -> None:
    assert graphs.make("ring", size).reach() == size // 2


def test_torus_is_near_square_unless_shape_is_given() -> None:
    assert graphs.make("torus", 12).phases == graphs.make("torus:3x4", 12).phases
    assert graphs.make("torus", 7).phases == graphs.make("ring", 7).phases
    assert graphs.make("torus:2x4", 8).neighbors[5] == (1, 4, 6)
    assert graphs.make("torus:1x8", 8).phases == graphs.make("ring", 8).phases


def test_star_center_is_rank_zero() -> None:
    assert graphs.make("star", 4).neighbors == ((1, 2, 3), (0,), (0,), (0,))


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


# --- invalid input

INVALID_GRAPHS = [
    ("bipartite-exponential", 3, "needs an even number of ranks, not 3"),
    ("bipartite-exponential", 17, "needs an even number of ranks, not 17"),
    ("hypercube", 6, "needs a power-of-two number of ranks, not 6: use 4 or 8"),
    ("torus:2x4", 6, "has 8 ranks, not 6: use a shape with 6 ranks, such as 2x3"),
    ("torus:2", 2, "write ROWSxCOLUMNS"),
    ("torus:2x-4", 8, "has columns '-4': use a non-negative integer"),
    ("random-regular:4", 3, "use degree 2 or less"),
    ("random-regular:3", 5, "needs an even number of ranks, not 5"),
    ("random-regular:3", 5, "or degree 2 or 4"),
    ("random-regular:1", 4, "use a degree from 2 to 3"),
    ("random-regular:0", 2, "use a degree from 1 to 1"),
    ("random-regular:3.5", 8, "has degree '3.5'"),
    ("random-regular:3:x", 8, "has seed 'x'"),
    ("random-regular", 8, "write random-regular:DEGREE[:SEED]"),
    ("random-regular:3:1:2", 8, "write random-regular:DEGREE[:SEED]"),
    ("erdos-renyi:1.5", 8, "use a number above 0 and at most 1"),
    ("erdos-renyi:nan", 8, "use a number above 0 and at most 1"),
    ("erdos-renyi:0.01", 40, "use a probability of 0.10 or more"),
    ("one-peer-exponential:0", 8, "use at least 1"),
    ("one-peer-exact:0", 8, "use at least 1"),
    ("epidemic:0", 8, "use at least 1"),
    ("epidemic:1:1", 40, "use more than 1 steps"),
    ("epidemic:1:0", 4, "use more than 0 steps"),
    ("ring:2", 8, "write ring"),
    ("torus:", 8, "write torus[:SHAPE]"),
    ("file", 8, "write file:PATH"),
    ("bipartite-exp", 4, "did you mean 'bipartite-exponential'?"),
    ("rong", 4, "choose one of ring, torus, hypercube"),
    ("tours:2x2", 4, "did you mean 'torus'?"),
]


@pytest.mark.parametrize(("name", "size", "expected_text"), INVALID_GRAPHS)
def test_invalid_graph_error_gives_remedy(
    name: str, size: int, expected_text: str
) -> None:
    with pytest.raises(ConfigError) as caught:
        graphs.make(name, size)
    message = str(caught.value)
    assert message.startswith(f"graph '{name}' ")
    assert expected_text in message
    assert "\n" not in message


@pytest.mark.parametrize("name", ["exponential", "one-peer-exponential"])
def test_directed_graphs_have_no_symmetric_weights(name: str) -> None:
    graph = graphs.make(name, 8)
    assert graph.directed
    with pytest.raises(ConfigError, match=f"graph '{name}' is directed over 8 ranks"):
        graph.weights()
    with pytest.raises(ConfigError, match=f"graph '{name}' is directed over 8 ranks"):
        graph.weights_of(0)


def test_every_built_in_graph_has_an_example() -> None:
    bases = [name.partition(":")[0] for name in EXAMPLES]
    assert sorted([*bases, "file"]) == sorted(GRAPHS)
