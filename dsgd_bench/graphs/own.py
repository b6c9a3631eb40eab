"""Graphs that a function of the user's own makes."""

from collections.abc import Callable
from typing import Any

from dsgd_bench.errors import ConfigError
from dsgd_bench.graphs.base import Graph
from dsgd_bench.spec import own_code
from dsgd_bench.spec.seeding import seeded


def adopted(name: str, build: Any) -> Callable[..., Graph]:
    """Return a function that makes a graph as ours do, of one that may make less.

    Parameters
    ----------
    name : str
        What trials call it.
    build : callable
        ``build(size, *words)``: it returns a `Graph`, or for every rank those that it
        sends to, such as ``[[1], [2], [0]]``. The global random number generators are
        seeded for the call, so that a random graph is the same on every rank.

    Raises
    ------
    ConfigError
        If it cannot be called.
    """
    if not callable(build):
        raise ConfigError(
            f"{own_code.place_of(name)} has a {type(build).__name__} called "
            f"{name.partition('@')[0]}: a graph is a function of the number of ranks"
        )

    def graph(size: int, *words: str) -> Graph:
        try:
            with seeded(0):  # a generator function runs only inside `_of`
                made = build(size, *words)
                return made if isinstance(made, Graph) else _of(made, size)
        except ConfigError:
            raise
        except Exception as error:  # it is the user's code
            raise ConfigError(f"fails with {own_code.said(error)}: mend it") from error

    return graph


def _of(targets: Any, size: int) -> Graph:
    """Return the graph of one list of targets per rank."""
    try:
        rows = [sorted({int(target) for target in row}) for row in targets]
    except (TypeError, ValueError):
        rows = []
    if len(rows) != size:
        raise ConfigError(
            f"does not say for each of {size} ranks whom it sends to: return a list of "
            "lists, such as [[1], [2], [0]]"
        )
    for rank, row in enumerate(rows):
        if rank in row or not set(row) <= set(range(size)):
            raise ConfigError(
                f"lets rank {rank} send to {row}: name others from 0 to {size - 1}"
            )
    return Graph("", (tuple(map(tuple, rows)),))
