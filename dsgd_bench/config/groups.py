"""Workers of several ranks: the key ``study.ranks_per_worker``."""

from collections.abc import Sequence
from typing import Any

from msgspec import structs

from dsgd_bench.errors import ConfigError
from dsgd_bench.spec import schema
from dsgd_bench.spec.ranges import PositiveInt, RankCount
from dsgd_bench.spec.trial import Study, Trial

KEY, NODE = "study.ranks_per_worker", "node"


def group_size(value: Any, ranks: int, node_sizes: Sequence[int], key: str) -> int:
    """Return the number of ranks per worker that `value`, a number or "node", means.

    Parameters
    ----------
    node_sizes : sequence of int
        Ranks on each node; if empty, all ranks are on one node.

    Raises
    ------
    ConfigError
        If the value is invalid, or does not divide the ranks into equal groups.
    """
    if isinstance(value, str) and value != NODE:
        raise ConfigError(
            f'{key} is {schema.format_value(value)} but must be a number or "{NODE}"'
        )
    if value != NODE:
        size: int = schema.read_value(value, RankCount, key)
    elif len(set(node_sizes)) > 1:
        raise ConfigError(
            f'{key} is "{NODE}", but the nodes have between {min(node_sizes)} and '
            f"{max(node_sizes)} ranks: start equally many ranks on every node"
        )
    else:
        size = min((ranks, *node_sizes))
    if ranks % size:
        written = f'"{NODE}" ({size} ranks)' if value == NODE else size
        raise ConfigError(
            f"{key} is {written}, which does not divide the {ranks} ranks: use a "
            f"multiple of {size} ranks, or another group size"
        )
    return size


def fits(study: Study, node_sizes: Sequence[int]) -> bool:
    """Return whether a study has the same trials on nodes of these sizes, if known."""
    value = study.tables.get("study", {}).get("ranks_per_worker")
    uses_nodes = NODE in (value if isinstance(value, list) else [value])
    return not uses_nodes or tuple(node_sizes) in ((), study.node_sizes)


def with_groups(trial: Trial, value: Any, node_sizes: Sequence[int]) -> Trial:
    """Return a trial of single ranks with these ranks grouped into workers.

    A simulated trial takes the size of a node from its network.
    """
    if trial.network is not None:
        node_sizes = [trial.network.ranks_per_node]
    size = group_size(value, trial.ranks, node_sizes, KEY)
    if size == 1:
        return trial
    if trial.nodes > 1 and (split := [x for x in node_sizes if x % size]):
        raise ConfigError(
            f"{KEY} is {size} but a node has {split[0]} ranks, so a group would span "
            f'nodes: use a divisor of {split[0]}, or "{NODE}"'
        )
    batch = schema.read_value(
        trial.problem.batch * size, PositiveInt, f"problem.batch times {KEY}"
    )
    return structs.replace(
        trial,
        ranks=trial.ranks // size,
        ranks_per_worker=size,
        problem=structs.replace(trial.problem, batch=batch),
    )
