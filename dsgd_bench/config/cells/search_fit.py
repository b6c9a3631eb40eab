"""Whether a search holds on a trial's network and size.

A synchronous algorithm computes the same models on any network. An asynchronous one's
staleness, and thus its best rate, depends on the *transfer ratio*: the time in which a
link carries one message, divided by the time of one gradient.
"""

import math

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.spec import communication
from dsgd_bench.spec.trial import Trial

MAX_DELAY_FACTOR = 2.0
"""A search holds while the delay of an update is within this factor of the search's."""

MAX_BATCH_FACTOR = 2.0
"""A search holds up to this multiple of its global batch."""


def find_transfer_ratio(trial: Trial, model_bytes: float = 0) -> float | None:
    """Return the ratio on the slowest link; None if only a run can tell.

    `model_bytes` is the size of the problem's own model.
    """
    rates, latency = [trial.slowdown.links.bandwidth], trial.slowdown.links.seconds
    if network := trial.network:
        link = network.inter_node if trial.planned_nodes > 1 else network.intra_node
        rates.append((link.bandwidth or math.inf) / _count_sharing(trial))
        if trial.protocol:  # other searches have recorded their ratio without it
            latency += link.latency
        model_bytes = network.wire_bytes or model_bytes
    if not (any(rates) and trial.compute.seconds):
        return None
    itemsize = 8 if trial.problem.dtype == "float64" else 4
    nbytes = trial.compute.parameters * itemsize or model_bytes
    nbytes *= communication.sent_fraction(trial.algorithm.settings, trial.problem.dtype)
    seconds = 8 * nbytes / min(filter(None, rates)) + latency
    return seconds / trial.compute.seconds


def infer_transfer_ratio(
    trial: Trial, all_reduce_seconds: float, broadcast_seconds: float = 0.0
) -> float:
    """Return the ratio that a measured all-reduce of the whole model implies.

    An all-reduce uses all NICs of a node, but a worker's messages use one. If the
    trial's own broadcast to the other workers shows slower links, these count.
    """
    fraction = communication.sent_fraction(
        trial.algorithm.settings, trial.problem.dtype
    )
    seconds = fraction * all_reduce_seconds / count_transfers(trial)
    seconds = max(seconds, broadcast_seconds / max(1, trial.ranks - 1))
    return seconds / trial.compute.seconds


def count_transfers(trial: Trial) -> float:
    """Return the time of an all-reduce, in messages that all ranks send at once."""
    sharing = _count_sharing(trial)
    members = trial.planned_nodes if sharing > 1 else trial.ranks
    return max(1.0, 2 * (members - 1) / members) / sharing


def _count_sharing(trial: Trial) -> float:
    """Return the mean number of such messages on the link of a node."""
    if not trial.protocol or trial.planned_nodes < 2:
        return 1.0
    local, workers = max(1, trial.ranks_per_node // trial.ranks_per_worker), trial.ranks
    return local * (workers - local) / (workers - 1) if workers > 1 else 1.0


def compare_delays(trial: Trial, ratio: float, other_ratio: float) -> float:
    """Return the factor, at least 1, between an update's delays at two ratios."""
    facts = _find_built_in(trial)
    broadcasts = facts and facts.loses_messages
    messages = (trial.ranks - 1 if broadcasts else 1) / trial.compute.accumulation
    delays = 1 + messages * ratio, 1 + messages * other_ratio
    return max(delays) / min(delays)


def is_near_search(
    trial: Trial,
    model_bytes: float = 0,
    all_reduce_seconds: float | None = None,
    broadcast_seconds: float = 0.0,
) -> bool:
    """Return False if a trial's batch or ratio is known to be far from its search's.

    The measured all-reduce counts only for an emulated model: that of a small one shows
    how the ranks were scheduled, and not the links.
    """
    searched_batch = trial.tuning.global_batch if trial.tuning else 0
    if 0 < MAX_BATCH_FACTOR * searched_batch < trial.ranks * trial.step_batch:
        return False
    if trial.tuning is None or trial.tuning.transfer_ratio is None:
        return True
    facts = _find_built_in(trial)
    if facts and facts.synchronous:
        return True
    ratio = find_transfer_ratio(trial, model_bytes)
    is_emulated = trial.compute.parameters and trial.compute.seconds
    if ratio is None and is_emulated and all_reduce_seconds:
        ratio = infer_transfer_ratio(trial, all_reduce_seconds, broadcast_seconds)
    if ratio is None:
        return True
    return compare_delays(trial, ratio, trial.tuning.transfer_ratio) <= MAX_DELAY_FACTOR


def _find_built_in(trial: Trial) -> Algorithm | None:
    """Return a trial's algorithm, unless that would load a plug-in."""
    kind = trial.algorithm.kind
    return ALGORITHMS[kind] if kind in list(ALGORITHMS) else None
