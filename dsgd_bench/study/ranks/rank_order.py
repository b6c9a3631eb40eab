"""The numbering of the ranks in trials, which does not depend on the launcher's."""

from collections.abc import Sequence


def order_by_host(rank_nodes: Sequence[str]) -> list[int]:
    """Return the ranks host by host, given the node of each; rank 0 stays first.

    Graphs follow the rank numbers, so these decide which edges cross a link.
    """
    position = {node: index for index, node in enumerate(dict.fromkeys(rank_nodes))}
    return sorted(range(len(rank_nodes)), key=lambda rank: position[rank_nodes[rank]])


def order_by_own_gpu(rank_nodes: Sequence[str], rank_gpus: Sequence[str]) -> list[int]:
    """Return the first rank of each GPU, followed by the ranks that would share one."""
    owners: dict[tuple[str, str], int] = {}
    for rank, place in enumerate(zip(rank_nodes, rank_gpus, strict=True)):
        owners.setdefault(place, rank)
    first = set(owners.values())
    return sorted(range(len(rank_nodes)), key=lambda rank: rank not in first)
