"""Base-(k+1) graphs, which reach exact consensus in finite time for any rank count.

Based on Y. Takezawa, R. Sato, H. Bao, K. Niwa and M. Yamada, "Beyond exponential graph:
communication-efficient topologies for decentralized learning via finite-time
convergence", NeurIPS 2023 (arXiv:2305.11420).

With groups of up to b = k + 1 ranks, b^e ranks can be averaged in e steps. If no group
size divides the number of ranks n, each base-b digit a of n defines a block of a * b^e
ranks, which consists of a sub-blocks of b^e ranks:

1. Each block is averaged internally.
2. Each rank outside the first block exchanges with one rank in each of its sub-blocks,
   with weight b^e / n. The mean of each sub-block then equals the global mean, and so
   does the mean of the remaining ranks.
3. Each sub-block is averaged again, while the remaining ranks repeat from step 2.
"""

from collections.abc import Sequence
from itertools import chain, pairwise, zip_longest
from math import log

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.errors import ConfigError
from dsgd_bench.graphs.base import Graph
from dsgd_bench.graphs.deterministic import check_edge_count, parse_integer

Ranks = NDArray[np.intp]
"""Rank indices, of shape (sets, ranks per set) if several sets act in parallel."""

EdgeBatch = tuple[Ranks, Ranks, float]
"""A batch of edges: the averaging ranks, their peers, and the mixing weight."""

Step = list[EdgeBatch]

Neighbors = tuple[tuple[int, ...], ...]

Weights = tuple[tuple[float, ...], ...]


def one_peer_exact(size: int, peers: str = "1") -> Graph:
    """At most one peer per rank and step; one cycle gives the exact average.

    With `peers` = p, each rank exchanges with up to p others in each step.

    Raises
    ------
    ConfigError
        If `peers` is not a positive integer.
    """
    p = min(parse_integer(peers, "peers"), max(1, size - 1))
    if not p:
        raise ConfigError("has no peers: use at least 1")
    check_edge_count(2 * (1 + int(log(size, p + 1))) * size * p, size)
    if size == 1:
        return Graph("", (((),),))
    steps = averaging_steps(np.arange(size)[np.newaxis], p + 1)
    phases, weights = zip(
        *(adjacency_of_step(step, size) for step in steps), strict=True
    )
    return Graph("", phases, averages=weights)


def averaging_steps(sets: Ranks, max_group: int) -> list[Step]:
    """Return steps that average every set exactly, in groups of up to `max_group`."""
    size = sets.shape[1]
    if size == 1:
        return []
    for members in range(min(max_group, size), 1, -1):
        if size % members == 0:
            groups = sets.reshape(-1, members)
            smaller = sets.reshape(len(sets), -1, members).swapaxes(1, 2)
            earlier = averaging_steps(smaller.reshape(-1, size // members), max_group)
            return [*earlier, group_average_step(groups)]
    blocks, rest = [], sets
    while rest.size:
        block, rest = split_first_block(rest, max_group)
        blocks.append(averaging_steps(block.reshape(len(sets), -1), max_group))
    return [*merge_schedules(blocks), *joining_steps(sets, max_group)]


def joining_steps(sets: Ranks, max_group: int) -> list[Step]:
    """Return steps that finish averaging each set, once its blocks are averaged."""
    sub_blocks, rest = split_first_block(sets, max_group)
    if not rest.size:
        return []
    power, weight = sub_blocks.shape[2], sub_blocks.shape[2] / sets.shape[1]
    block_ranks = sub_blocks[:, :, : rest.shape[1]]
    rest_ranks = np.broadcast_to(rest[:, np.newaxis], block_ranks.shape)
    exchange = [(block_ranks, rest_ranks, weight), (rest_ranks, block_ranks, weight)]
    reaverage = averaging_steps(sub_blocks.reshape(-1, power), max_group)
    return [exchange, *merge_schedules([reaverage, joining_steps(rest, max_group)])]


def split_first_block(sets: Ranks, base: int) -> tuple[Ranks, Ranks]:
    """Split each set into its first block and the remaining ranks.

    The block has the shape (sets, a, base^e), with the largest possible e.
    """
    size, power = sets.shape[1], 1
    while power * base <= size:
        power *= base
    end = size - size % power
    return sets[:, :end].reshape(len(sets), -1, power), sets[:, end:]


def group_average_step(groups: Ranks) -> Step:
    """Return a step in which each group computes its mean."""
    members = groups.shape[1]
    return [
        (groups, np.roll(groups, k, axis=1), 1 / members) for k in range(1, members)
    ]


def merge_schedules(schedules: Sequence[list[Step]]) -> list[Step]:
    """Merge the step sequences of disjoint rank sets so that they run in parallel."""
    return [[*chain(*steps)] for steps in zip_longest(*schedules, fillvalue=[])]


def adjacency_of_step(step: Step, size: int) -> tuple[Neighbors, Weights]:
    """Convert a step to each rank's sorted neighbors and their weights."""
    ranks = np.concatenate([senders.ravel() for senders, _, _ in step])
    others = np.concatenate([peers.ravel() for _, peers, _ in step])
    weights = np.concatenate(
        [np.full(senders.size, weight) for senders, _, weight in step]
    )
    order = np.lexsort((others, ranks))
    ends = np.cumsum(np.bincount(ranks, minlength=size)).tolist()
    neighbors, sorted_weights = others[order].tolist(), weights[order].tolist()
    rows = list(pairwise([0, *ends]))
    return (
        tuple(tuple(neighbors[start:end]) for start, end in rows),
        tuple(tuple(sorted_weights[start:end]) for start, end in rows),
    )
