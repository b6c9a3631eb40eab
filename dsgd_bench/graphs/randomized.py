"""Random graphs, determined entirely by their name and the number of ranks.

The graph's seed is part of its name, so trials with different seeds use the same graph.
A builder's error messages are appended to the graph name by the caller.
"""

from collections.abc import Iterable
from math import isqrt, log

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays.rng import generator
from dsgd_bench.errors import ConfigError
from dsgd_bench.graphs.base import Edges, Graph, reachable_from_root
from dsgd_bench.graphs.deterministic import check_edge_count, parse_integer

SWAPS_PER_EDGE = 10
"""Attempted swaps per edge after which a graph is considered well mixed."""

MAX_SAMPLES = 1000
"""Maximum number of graphs sampled in search of a connected one."""

MAX_RANDOM_NUMBERS = 500_000_000
"""Limit on the random numbers for all those samples, which keeps planning fast. It is
never reached with fewer than 1000 ranks."""

MAX_SWAP_ATTEMPTS = 1_000_000
"""Limit on the expected swap attempts needed to get a connected regular graph."""

CHUNK_NUMBERS = 2**22
"""Number of random values held in memory at a time."""

Edge = tuple[int, int]

Ranks = NDArray[np.intp]
"""One endpoint of each edge in a list of edges."""


def random_regular(size: int, degree: str, seed: str = "0") -> Graph:
    """All ranks have the same degree, with random edges; connected.

    Sampling uses the switch chain. Starting from a circulant graph, it repeatedly
    replaces edges (a, b), (c, d) with (a, d), (c, b), unless that creates a self-loop
    or a duplicate edge, until the graph is well mixed and connected.

    Raises
    ------
    ConfigError
        If no connected graph of that degree exists over `size` ranks.
    """
    d = parse_integer(degree, "degree")
    if size == 1:
        return Graph("", (((),),))
    if d >= size:
        raise ConfigError(
            f"needs more than {d} ranks, not {size}: use degree {size - 1} or less"
        )
    min_degree = min(2, size - 1)
    if d < min_degree:
        raise ConfigError(
            f"cannot connect {size} ranks: use a degree from {min_degree} to {size - 1}"
        )
    if d * size % 2:
        raise ConfigError(
            f"needs an even number of ranks, not {size}: use an even number, or degree "
            f"{d - 1} or {d + 1}"
        )
    # A 2-regular graph is a union of cycles; one sample in sqrt(size) is connected.
    rounds = isqrt(size) if d == min_degree else 1
    check_edge_count(
        d * size // 2, size, MAX_SWAP_ATTEMPTS // (SWAPS_PER_EDGE * rounds)
    )
    rng = generator(parse_integer(seed, "seed"), f"graph random-regular:{d}", step=size)
    edges = [(r, (r + hop) % size) for hop in range(1, d // 2 + 1) for r in range(size)]
    if d % 2:
        edges += [(rank, rank + size // 2) for rank in range(size // 2)]
    while True:
        _swap_edges(edges, size, rng)
        adjacency = _adjacency_lists(size, edges)
        if _is_connected(adjacency):
            return Graph("", (adjacency,))


def one_peer_random(size: int, steps: str = "16", seed: str = "0") -> Graph:
    """Random pairs in each step of a cycle; with an odd count, one rank idles.

    Raises
    ------
    ConfigError
        If `steps` matchings do not connect all ranks.
    """
    length = parse_integer(steps, "steps")
    check_edge_count(length * size, size)
    rng = generator(parse_integer(seed, "seed"), "graph one-peer-random", step=size)
    if size == 1:
        return Graph("", (((),),))
    graph = Graph("", tuple(_random_matching(size, rng) for _ in range(length)))
    if not length or not _is_connected(graph.neighbors):
        raise ConfigError(
            f"does not connect {size} ranks: use more than {length} steps"
        )
    return graph


def _random_matching(size: int, rng: np.random.Generator) -> Edges:
    """Return a random matching; one rank is unmatched if `size` is odd."""
    order = rng.permutation(size).tolist()
    peers: list[tuple[int, ...]] = [()] * size
    for i, j in zip(order[::2], order[1::2], strict=False):
        peers[i], peers[j] = (j,), (i,)
    return tuple(peers)


def epidemic(size: int, peers: str = "1", steps: str = "16", seed: str = "0") -> Graph:
    """Each rank sends to random peers, redrawn in each step; directed.

    This is the uncoordinated variant of Epidemic Learning (M. de Vos et al., NeurIPS
    2023, arXiv:2310.01972), repeated with a period of `steps`. In-degrees are random.

    Raises
    ------
    ConfigError
        If `peers` is 0, or `steps` phases do not connect all ranks.
    """
    length = parse_integer(steps, "steps")
    p = min(parse_integer(peers, "peers"), max(1, size - 1))
    if not p:
        raise ConfigError("has no peers: use at least 1")
    check_edge_count(length * size * p, size)
    rng = generator(parse_integer(seed, "seed"), f"graph epidemic:{p}", step=size)
    if size == 1:
        return Graph("", (((),),))
    too_few_steps = f"does not connect {size} ranks: use more than {length} steps"
    if not length:
        raise ConfigError(too_few_steps)
    graph = Graph("", tuple(_sample_targets(size, p, rng) for _ in range(length)))
    try:
        Graph("", (graph.neighbors,)).check_reached()
    except ConfigError:
        raise ConfigError(too_few_steps) from None
    return graph


def _sample_targets(size: int, peers: int, rng: np.random.Generator) -> Edges:
    """Sample `peers` distinct other ranks for each rank.

    This is R. Floyd's sampling algorithm, vectorized over the ranks. Each draw extends
    the range by one value, which is used instead if the draw is a duplicate.
    """
    targets = np.empty((size, peers), np.intp)
    for k, last in enumerate(range(size - 1 - peers, size - 1)):
        numbers = rng.integers(last + 1, size=size)
        duplicate = (targets[:, :k] == numbers[:, None]).any(axis=1)
        targets[:, k] = np.where(duplicate, last, numbers)
    targets += targets >= np.arange(size)[:, None]  # skip each rank's own index
    targets.sort(axis=1)
    return tuple(map(tuple, targets.tolist()))


def erdos_renyi(size: int, probability: str, seed: str = "0") -> Graph:
    """Each possible edge is present with a given probability; connected.

    The Erdos-Renyi graph is resampled until it is connected.

    Raises
    ------
    ConfigError
        If the probability is invalid, or too low to give a connected graph.
    """
    try:
        p = float(probability)
    except ValueError:
        p = 0.0
    if not 0 < p <= 1:
        raise ConfigError(
            f"has probability '{probability}': use a number above 0 and at most 1"
        )
    rng = generator(parse_integer(seed, "seed"), f"graph erdos-renyi:{p!r}", step=size)
    pairs = size * (size - 1) // 2
    check_edge_count(int(2 * p * pairs), size)
    if pairs > MAX_RANDOM_NUMBERS:
        raise ConfigError(
            f"needs {pairs:,} random numbers over {size} ranks, and the limit is "
            f"{MAX_RANDOM_NUMBERS:,}: use fewer ranks, or a graph such as "
            "random-regular:4"
        )
    if size == 1:
        return Graph("", (((),),))
    draws = min(MAX_SAMPLES, MAX_RANDOM_NUMBERS // pairs)
    for _ in range(draws):
        low, high = _sample_edges(rng, size, p)
        if len(np.union1d(low, high)) < size:
            continue
        adjacency = _adjacency_from_arrays(size, low, high)
        if _is_connected(adjacency):
            return Graph("", (adjacency,))
    raise ConfigError(
        f"was disconnected in all {draws} draws over {size} ranks: use a probability "
        "of "
        f"{min(1.0, log(size) / size + 0.01):.2f} or more"
    )


def _sample_edges(rng: np.random.Generator, size: int, p: float) -> tuple[Ranks, Ranks]:
    """Sample each pair of ranks with probability `p` and return the endpoints."""
    # offset of each rank's row, in the order of np.triu_indices
    offsets = np.cumsum([0, *range(size - 1, 0, -1)])
    pairs = int(offsets[-1])
    selected = [np.empty(0, np.intp)]
    for start in range(0, pairs, CHUNK_NUMBERS):
        count = min(CHUNK_NUMBERS, pairs - start)
        selected.append(start + np.flatnonzero(rng.random(count) < p))
    pair_indices = np.concatenate(selected)
    low = np.searchsorted(offsets, pair_indices, side="right") - 1
    return low, pair_indices - offsets[low] + low + 1


def _swap_edges(edges: list[Edge], size: int, rng: np.random.Generator) -> None:
    """Apply random degree-preserving edge swaps in place."""
    existing = {_edge_key(*edge, size) for edge in edges}
    tries = SWAPS_PER_EDGE * len(edges)
    pairs = rng.integers(len(edges), size=(tries, 2)).tolist()
    for (k, m), flipped in zip(pairs, (rng.random(tries) < 0.5).tolist(), strict=True):
        a, b = edges[k]
        c, d = reversed(edges[m]) if flipped else edges[m]
        if a == d or c == b:
            continue
        first_key, second_key = _edge_key(a, d, size), _edge_key(c, b, size)
        if first_key == second_key or first_key in existing or second_key in existing:
            continue
        existing -= {_edge_key(a, b, size), _edge_key(c, d, size)}
        existing |= {first_key, second_key}
        edges[k], edges[m] = (a, d), (c, b)


def _edge_key(i: int, j: int, size: int) -> int:
    """Return an integer key for an undirected edge."""
    return i * size + j if i < j else j * size + i


def _adjacency_lists(size: int, edges: Iterable[Edge]) -> Edges:
    adjacency: list[set[int]] = [set() for _ in range(size)]
    for i, j in edges:
        adjacency[i].add(j)
        adjacency[j].add(i)
    return tuple(tuple(sorted(ranks)) for ranks in adjacency)


def _adjacency_from_arrays(size: int, low: Ranks, high: Ranks) -> Edges:
    """Return adjacency lists like `_adjacency_lists`, vectorized for distinct edges."""
    ends, others = np.append(low, high), np.append(high, low)
    others = others[np.lexsort((others, ends))]
    offsets = np.cumsum(np.bincount(ends, minlength=size))[:-1]
    return tuple(tuple(part.tolist()) for part in np.split(others, offsets))


def _is_connected(adjacency: Edges) -> bool:
    return len(reachable_from_root(adjacency)) == len(adjacency)
