"""The least time per step of a trial on links of known rates, as its algorithm says.

How it comes about stands in `dsgd_bench.algorithms.bounds`.
"""

from collections.abc import Mapping
from typing import Any

import numpy as np

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.facts import Bound, Case, Floats
from dsgd_bench.fabric.traffic import FORMS
from dsgd_bench.host.links import Links
from dsgd_bench.host.provenance_lookup import fact
from dsgd_bench.slowdowns.stored import slowdown_facts, slowed_workers
from dsgd_bench.spec.trial import Trial

Bounds = tuple[Bound | None, Bound | None]
"""The bound at the nominal link rates, and at the rates that raw MPI calls reached."""


def run_bounds(trial: Trial, model_bytes: int, provenance: Mapping[str, Any]) -> Bounds:
    """Return both bounds of a run; this calls the trial's algorithm and graph."""
    links = Links.of(provenance)
    if links is None:
        return None, None
    slower = _measured_links(links, model_bytes, provenance)
    reached = bound(trial, model_bytes, slower) if slower else None
    return bound(trial, model_bytes, links), reached


def _measured_links(
    links: Links, model_bytes: int, provenance: Mapping[str, Any]
) -> Links | None:
    """Return the links, slowed to the rate of the raw-MPI baseline."""
    baseline, ranks = fact(provenance, "bare_traffic"), len(links.hosts)
    if not baseline or baseline["form"] not in FORMS:
        return None
    if not baseline["seconds"] or ranks < 2:
        return None
    nominal = links.busy(FORMS[baseline["form"]].models(ranks) * model_bytes).max()
    measured = float(np.median(baseline["seconds"]))
    return links.slower(measured / float(nominal)) if nominal > 0 else None


def bound(trial: Trial, model_bytes: int, links: Links) -> Bound | None:
    """Return the least time per step of a trial; None where its rule gives none.

    Parameters
    ----------
    trial : Trial
        With emulated compute: how long real gradients take is not known before.
    model_bytes : int
        M.
    links : Links
        B, host by host.
    """
    algorithm = ALGORITHMS.get(trial.algorithm.kind)
    emulated = trial.compute.mode == "emulated" and trial.compute.seconds > 0.0
    fits = len(links.hosts) == trial.ranks > 1 and model_bytes > 0
    if algorithm is None or algorithm.bound is None or not (emulated and fits):
        return None
    setup = algorithm.setup(trial.algorithm.settings, trial.ranks)
    compute = _compute(trial, setup.workers)
    dtype = trial.problem.dtype
    return algorithm.bound(Case(setup, compute, float(model_bytes), dtype, links))


def _compute(trial: Trial, workers: int) -> Floats:
    """Return every worker's seconds; a random slowdown may be none at all."""
    seconds = np.full(workers, trial.compute.seconds)
    slow = list(slowed_workers(trial, workers))
    seconds[slow] *= slowdown_facts(trial).constant or 1.0
    return seconds
