"""The state of a sharded worker's rank, in a form for ``torch.distributed.checkpoint``.

That library keeps one copy of equal keys, which would mix the workers' replicas, and it
loads only the keys that the new run already has. So each rank's whole state is one
value under a key of its own. The value is a tuple, which the library does not look
into, in a parameter group, which ``get_state_dict`` and ``set_state_dict`` pass on.
"""

from collections.abc import Mapping
from typing import Any

from dsgd_bench.errors import ConfigError
from dsgd_bench.io.escape import printable


def wrap_state(state: dict[str, Any], rank: int) -> dict[str, Any]:
    """Return the form in which the `state` of `rank` is saved."""
    return {"state": {}, "param_groups": [{"params": [], f"rank{rank}": (state,)}]}


def unwrap_state(saved: Any, owner: Mapping[str, Any]) -> Any:
    """Return the state in the result of `wrap_state`.

    Raises
    ------
    ConfigError
        If `saved` is not from the same rank of equally sharded workers.
    """
    try:
        (state,) = saved["param_groups"][0][f"rank{owner['rank']}"]
        size = state["size"]
    except (KeyError, IndexError, TypeError, ValueError):
        raise ConfigError(
            f"this is not the state_dict() of rank {owner['rank']} of a sharded model: "
            "load that rank's own state, or only the weights, before the block"
        ) from None
    if size != owner["size"]:
        raise ConfigError(
            f"the state was saved with size {printable(str(size))}, but is loaded with "
            f"size {owner['size']}: to change the ranks, save the model inside "
            "averaged(), and load only the model"
        )
    return state
