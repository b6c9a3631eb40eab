"""Estimated disk space of a trial's results and checkpoints."""

from dsgd_bench.study.plan import RECORD_BYTES, TrialCost
from dsgd_bench.trial.scoring.snapshot_budget import memory_demand

TRIAL_BYTES = 200 * 2**10
"""Approximate size of a trial's log, settings and trace without any steps."""

SAVED_MODELS = 2
"""Files of ``measure.save_models``: the final model, and the one at the target."""


def estimate_result_bytes(cost: TrialCost) -> float | None:
    """Return the size of a trial's uncompressed results, if its steps are known."""
    if cost.max_steps is None:
        return None
    step_bytes = RECORD_BYTES * cost.max_steps * cost.trial.ranks
    models = SAVED_MODELS if cost.trial.measure.save_models else 0
    return TRIAL_BYTES + step_bytes + models * cost.model_bytes


def estimate_checkpoint_bytes(cost: TrialCost) -> float:
    """Return the size of a checkpoint and of the one that replaces it."""
    trial = cost.trial
    if not trial.trains:
        return 0.0
    demand = memory_demand(trial)  # with pauses, it counts the state twice
    state = demand.vectors / 2 if trial.pauses else demand.vectors
    snapshots = cost.snapshots.kept if cost.snapshots else 0
    vectors = trial.ranks * (state + snapshots) + demand.server_vectors
    return 2 * vectors * cost.model_bytes
