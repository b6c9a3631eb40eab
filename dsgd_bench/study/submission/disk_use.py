"""Estimated disk space of a trial's results and checkpoints."""

import math

from dsgd_bench.study.plan import RECORD_BYTES, TrialCost
from dsgd_bench.study.problem_cache import outline_problem
from dsgd_bench.trace import run_lengths
from dsgd_bench.trial.scoring.snapshot_budget import memory_demand

TRIAL_BYTES = 200 * 2**10
"""Approximate size of a trial's log, settings and trace without any steps."""

CHECKPOINT_FILE_BYTES = 32 * 2**10
"""Approximate size of a rank's checkpoint without its vectors and rows."""

SAVED_MODELS = 2
"""Files of ``measure.save_models``: the final model, and the one at the target."""


def estimate_result_bytes(cost: TrialCost) -> float | None:
    """Return the size of a trial's uncompressed results, if its steps are known."""
    if cost.max_steps is None:
        return None
    step_bytes = RECORD_BYTES * cost.max_steps * cost.trial.ranks
    models = SAVED_MODELS if cost.trial.measure.save_models else 0
    return TRIAL_BYTES + step_bytes + models * cost.snapshot_bytes


def estimate_checkpoint_bytes(cost: TrialCost) -> float:
    """Return the size of a checkpoint and of the one that replaces it."""
    trial = cost.trial
    if not trial.trains:
        return 0.0
    demand = memory_demand(trial)  # with pauses, it counts the state twice
    state = demand.vectors / 2 if trial.pauses else demand.vectors
    snapshots = cost.snapshots.kept if cost.snapshots else 0
    vectors = trial.ranks * state + demand.server_vectors
    rank_bytes = CHECKPOINT_FILE_BYTES + snapshots * cost.snapshot_bytes
    if not trial.pauses:  # otherwise the rows are in a file of their own
        rank_bytes += RECORD_BYTES * math.ceil(cost.max_steps or 0)
    return 2 * (vectors * _stored_vector_bytes(cost) + trial.ranks * rank_bytes)


def _stored_vector_bytes(cost: TrialCost) -> int:
    """Return the size in a checkpoint of one of the algorithm's vectors."""
    if not (parameters := cost.trial.compute.parameters):
        return cost.model_bytes
    problem = outline_problem(cost.trial)
    runs = 2 * problem.dimension  # each trained parameter, and the ballast after it
    return run_lengths.estimate_bytes(runs, parameters, problem.dtype.itemsize)
