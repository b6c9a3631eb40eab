"""The probes' choice between a worker per rank and one worker per node.

Both forms are trials with their own ids. One is omitted only if the probes predict a
clear loss, because the predicted samples are rough.
"""

import math
from collections import defaultdict
from collections.abc import Mapping

from msgspec import structs

from dsgd_bench.config.cells import form_choice, node_forms
from dsgd_bench.io.omission_reason import OmissionReason
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.benchmark import PILOT_CAUSE
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study import lock
from dsgd_bench.trace import trials

CLEAR_FACTOR = 1.3
"""Ratio of the predicted times from which only the faster form trains."""


def find_losers(costs: Mapping[int, tuple[Trial, float]]) -> dict[int, OmissionReason]:
    """Return the reason for each key whose open trial need not train.

    `costs` has open trials, each with a multiple of its predicted time to the target.
    """
    rows: dict[str, list[int]] = defaultdict(list)
    if any(trial.cell.is_per_node for trial, _ in costs.values()):
        for key, (trial, cost) in costs.items():
            if _is_predictable(trial, cost):
                rows[_identify_flat_row(trial)].append(key)
    losers = {}
    for keys in rows.values():
        winner, least = min((costs[key] for key in keys), key=lambda pair: pair[1])
        for key in keys:
            trial, cost = costs[key]
            is_rival = trial.cell.is_per_node != winner.cell.is_per_node
            if is_rival and cost > CLEAR_FACTOR * least:
                name = (
                    node_forms.NAME if winner.cell.is_per_node else "a worker per rank"
                )
                detail = f"probes predict that {name} is clearly faster"
                losers[key] = OmissionReason.create(PILOT_CAUSE, detail)
    return losers


def omit(job: Job, folder: TrialFolder, reason: OmissionReason) -> None:
    """Record that a trial has lost, unless another job has settled or locked it."""
    with lock.lock_folder(folder.path) as is_locked:
        if is_locked and not folder.is_settled:
            trials.clear(folder, checkpoints=True)
            job.write(folder.job)
            folder.omit(reason)


def _is_predictable(trial: Trial, cost: float) -> bool:
    """Return whether an undisturbed probe and the searches give a trial's time.

    Outside the formula, an infinite cost may only mean that no search is near.
    """
    source = trial.origins.get("rate")
    has_samples = source in ("searched", "pilot") and cost < math.inf
    is_steady = trial.slowdown.kind in ("none", "constant")
    return bool(trial.protocol) and is_steady and (has_samples or source == "formula")


def _identify_flat_row(trial: Trial) -> str:
    """Return a key that all forms of a row share, whatever their groups."""
    flat = structs.replace(
        trial.with_open_form(),
        ranks=trial.mpi_ranks,
        ranks_per_worker=1,
        problem=structs.replace(trial.problem, batch=trial.rank_batch),
        problem_rule=1,
        choice=None,
    )
    return form_choice.identify_row(flat)
