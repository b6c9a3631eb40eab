"""The description of a lost, doubled or torn transfer that a trial's markers show."""

from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.io.phrases import inflect, join_first
from dsgd_bench.spec.benchmark import WHOLE_MODELS_KEY

if TYPE_CHECKING:
    from dsgd_bench.trace.reader import Trace

MAX_NAMED_RANKS = 4

DAMAGE = "a transfer was lost, doubled or torn"
NOT_FINITE = "is not finite"


def describe_damage(trace: "Trace") -> str:
    """Return a clause that names the ranks of a damaged transfer; empty without one."""
    if (is_infinite := np.isinf(trace["marker_model_error"])).any():
        return f"the final model of {_name_ranks(trace, is_infinite)} {NOT_FINITE}"
    is_wrong = trace["marker_model_error"] > 0.0
    is_torn = trace["marker_tear"] > 0.0
    may_tear = not trace.provenance.get(WHOLE_MODELS_KEY)
    if not is_wrong.any() and (may_tear or not is_torn.any()):
        return ""
    if is_torn.any() and not may_tear:
        return f"{DAMAGE}: {_describe_first_tear(trace, is_torn)}"
    if not is_wrong.all():
        ranks = _name_ranks(trace, is_wrong)
        return f"{DAMAGE}: the final model of {ranks} has wrong weights"
    errors = trace["marker_gradient_error"]
    if (errors > 0.0).any():
        ranks = _name_ranks(trace, errors >= np.nanmax(errors) / 2)
        return f"{DAMAGE}: gradients of {ranks} have wrong weights in the final model"
    return (
        f"{DAMAGE}: the final model of {_name_ranks(trace, is_wrong)} has wrong parts"
    )


def _describe_first_tear(trace: "Trace", is_torn: NDArray[np.bool_]) -> str:
    """Name the ranks that held a torn model before one could have been passed on."""
    starts = np.where(is_torn, trace["start"], np.inf)
    rank, step = np.unravel_index(starts.argmin(), starts.shape)
    end = starts[rank, step] + trace["duration"][rank, step] / 2
    ranks = _name_ranks(trace, starts.min(axis=1) <= end)
    return f"parts of the model of {ranks} disagreed from step {step} on"


def _name_ranks(trace: "Trace", is_named: NDArray[np.bool_]) -> str:
    """Return "rank 3" or "ranks 0, 1"; a worker of several ranks is its first."""
    ranks = np.flatnonzero(is_named) * trace.trial.ranks_per_worker
    listed = join_first(ranks.tolist(), MAX_NAMED_RANKS, last=" ")
    return f"{inflect('rank', len(ranks))} {listed}"
