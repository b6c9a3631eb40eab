"""The cost of shared cores: a run's duration relative to its ideal duration.

The ideal replays the requested gradient times with free communication. That is close to
the truth only for a small model in one node's memory, so other runs have no estimate.
Workers that wait for some others are taken to wait for all in every step, which
understates their cost under random delays.
"""

from typing import TYPE_CHECKING

import numpy as np

from dsgd_bench.analysis.algorithm_facts import algorithm_facts

if TYPE_CHECKING:
    from dsgd_bench.trace.reader import Trace

MAX_MODEL_BYTES = 2**18
"""Largest model whose transfers and updates are negligible beside a gradient."""


def estimate_sharing_cost(trace: "Trace") -> float | None:
    """Return the factor by which shared cores slowed a run; None if it is unknown."""
    facts = algorithm_facts(trace.trial)
    if facts is None or not _has_ideal(trace):
        return None
    compute, samples = trace.trial.compute, np.nan_to_num(trace["samples"])
    fixed = compute.fixed_fraction
    work = fixed * (samples > 0) + (1 - fixed) * samples / trace.trial.step_batch
    requested = work * compute.seconds * compute.accumulation
    requested += np.nan_to_num(trace["injected_asked"])
    durations = np.nan_to_num(trace["duration"])
    if facts.keeps_step or facts.balances:  # no rank ends a step before the others
        ideal, actual = requested.max(axis=0).sum(), durations.sum(axis=1).max()
    else:
        ideal, actual = requested.sum(), durations.sum()
    return max(1.0, float(actual / ideal)) if ideal > 0.0 else None


def _has_ideal(trace: "Trace") -> bool:
    trial, compute = trace.trial, trace.trial.compute
    if trace.fabric != "mpi" or not (trace["shares_core"] == 1.0).any():
        return False
    if compute.mode != "emulated" or compute.distribution != "constant":
        return False
    crosses_links = (trace["node"] > 0).any() or trial.slowdown.links.label
    is_large = compute.parameters or trace.model_bytes > MAX_MODEL_BYTES
    return not (
        crosses_links or is_large or trial.failures.is_active or trace["serves"].any()
    )
