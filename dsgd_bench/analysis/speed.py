"""How long a step takes, beside its bound; and what links counted, beside our account.

Times per step are means over a whole run, not medians of steps: steps differ where an
exchange is due in some of them only.
"""

from typing import TYPE_CHECKING

import numpy as np

from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.algorithms.facts import amount
from dsgd_bench.analysis.algorithm_facts import StoredAlgorithm, algorithm_facts
from dsgd_bench.analysis.links import Links, payload
from dsgd_bench.analysis.origin import Origin
from dsgd_bench.analysis.rows import Limits
from dsgd_bench.spec import own_code

if TYPE_CHECKING:
    from dsgd_bench.spec.trial import Trial
    from dsgd_bench.trace import Trace

FILLING = 1
"""Steps at the start that may wait for nothing, besides those of a warm-up setting."""

FEWEST = 3
"""Steps after these that a time per step takes."""


def limits(trace: "Trace") -> Limits:
    """Return what the machine allows: its links and the bound that they set."""
    links = Links.of(trace.provenance)
    if links is None:
        return Limits()
    Origin.of(trace.provenance)  # rejects values of the wrong type
    algorithm = algorithm_facts(trace.trial)
    if algorithm is None or isinstance(algorithm, StoredAlgorithm):
        nominal, reached = trace.bounds
    else:
        from dsgd_bench.trace.bounds import run_bounds  # its package loads HDF5

        nominal, reached = run_bounds(trace.trial, trace.model_bytes, trace.provenance)
    return Limits(bound=nominal, reached=reached, links=links.label)


def time_per_step(trace: "Trace") -> float | None:
    """Return n over the gradients per second of all n workers; None for too few steps.

    Parameters
    ----------
    trace : Trace
        A merged trace.
    """
    works = trace["serves"] == 0.0
    starts = trace["start"][works]
    steps = np.isfinite(starts).sum(axis=1)
    skipped = FILLING + _warm_up(trace.trial)
    enough = bool((steps >= skipped + FEWEST).all()) and steps.size > 0
    if trace.status == "crashed" or not enough:
        return None
    last = (np.arange(steps.size), steps - 1)
    ends = starts[last] + trace["duration"][works][last]
    rates = (steps - skipped) / (ends - starts[:, skipped])
    return float(steps.size / rates.sum())


def _warm_up(trial: "Trial") -> int:
    """Return the steps at the start that are those of another algorithm."""
    known = algorithm_facts(trial)
    if known is None:
        return 0
    return int(
        amount(known.warm_up, known.setup(trial.algorithm.settings, trial.ranks))
    )


def counted_bytes(trace: "Trace") -> float | None:
    """Return the payload that crossed the links over what the algorithm says it sent.

    1 if both agree. The devices' counters include acknowledgments, and the headers of
    every frame, which are taken off. None without counters, or where ranks share a
    host: what they send each other passes no device. Also None where the algorithm's
    facts do not determine its traffic on the links.

    Parameters
    ----------
    trace : Trace
        A merged trace.
    """
    counted = np.asarray(trace["link_bytes_out"], np.float64)
    trial, n = trace.trial, trace.trial.ranks
    sent = float(np.nansum(trace["bytes_out"]) + np.nansum(trace["drain_bytes_out"]))
    known = algorithm_facts(trial)
    if known is None or not _declares_traffic(known):
        return None
    if known.one_sided:
        into = np.nansum(trace["bytes_in"]) + np.nansum(trace["drain_bytes_in"])
        sent += float(into)
    share = amount(known.all_reduced, known.setup(trial.algorithm.settings, n))
    sent *= (1 - share) + share * 2 * (n - 1) / n
    alone = counted.size == n and bool((trace["node_ranks"] == 1).all())
    if not alone or not np.isfinite(counted).all() or not sent:
        return None
    return float(payload(trace.provenance) * counted.sum() / sent)


def _declares_traffic(algorithm: Algorithm) -> bool:
    """Return whether the facts tell how bytes that are sent become link traffic."""
    if own_code.is_pinned(algorithm.name):
        return bool(algorithm.traffic or algorithm.one_sided or algorithm.all_reduced)
    return not isinstance(algorithm, StoredAlgorithm) or algorithm.complete
