"""Searches for a user's problem, derived from all-reduce's and those of the digits.

Each keeps the momentum of its shipped search. Its rate and its budget keep their ratio
to those of all-reduce with the same global batch. The ratios of the rates hold only for
SGD; another optimizer gets all-reduce's rate, which ``optimizer.scaling`` then adapts.
"""

import math
from collections.abc import Iterable, Sequence

from msgspec import structs

from dsgd_bench.algorithms import BASELINE
from dsgd_bench.config.cells.protocols import SHIPPED, Protocol, Search
from dsgd_bench.spec.trial import OptimizerSpec


def count_batches(search: Search) -> int:
    """Return the number of the workers' batches in a step."""
    return search.ranks * search.accumulation


def find_nearest(searches: Iterable[Search], batches: int) -> Search:
    """Return the search with the nearest global batch."""
    return min(
        searches, key=lambda search: abs(math.log(count_batches(search) / batches))
    )


def find_shipped_baseline(batches: int, protocol: Protocol = SHIPPED) -> Search:
    """Return all-reduce's shipped search with the nearest global batch."""
    searches = (
        search for search in protocol.read_searches() if search.kind == BASELINE
    )
    return find_nearest(searches, batches)


def find_momentum(batches: int, optimizer: OptimizerSpec, protocol: Protocol) -> float:
    """Return all-reduce's momentum for a global batch."""
    if optimizer.kind != "sgd":
        return 0.0
    return find_shipped_baseline(batches, protocol).momentum


def match_baseline(search: Search, baselines: Sequence[Search]) -> float:
    """Return the rate at which a search has all-reduce's lr / (1 - momentum)."""
    baseline = find_nearest(baselines, count_batches(search))
    return baseline.lr * (1 - search.momentum) / (1 - baseline.momentum)


def guess_baseline(
    batches: int,
    searched: Sequence[Search],
    optimizer: OptimizerSpec,
    protocol: Protocol,
) -> Search:
    """Return the settings with which the search of another global batch starts."""
    shipped = structs.replace(
        find_shipped_baseline(batches, protocol), ranks=1, accumulation=batches
    )
    return derive(shipped, searched, optimizer, protocol)


def derive(
    shipped: Search,
    searched: Sequence[Search],
    optimizer: OptimizerSpec,
    protocol: Protocol,
) -> Search:
    """Return a shipped search for the problem on which all-reduce was `searched`."""
    own = find_nearest(searched, count_batches(shipped))
    digits = find_shipped_baseline(count_batches(own), protocol)
    if optimizer.kind == "sgd":
        lr, momentum = own.lr * shipped.lr / digits.lr, shipped.momentum
    else:
        growth = count_batches(shipped) / count_batches(own)
        lr, momentum = own.lr * math.sqrt(min(growth, 1)), 0.0
    # A shipped budget follows the slowest seed, so the medians give the better ratio.
    cost = min(shipped.epochs / digits.epochs, shipped.budget / digits.budget)
    return structs.replace(
        own,
        kind=shipped.kind,
        ranks=shipped.ranks,
        accumulation=shipped.accumulation,
        transfer_ratio=shipped.transfer_ratio,
        lr=lr,
        momentum=momentum,
        budget=own.budget * cost,
        epochs=own.epochs * shipped.epochs / digits.epochs,
    )
