"""The memory of a GPU's rank in a plan."""

from dsgd_bench.spec.memory import GIB
from dsgd_bench.spec.trial import BudgetSpec, ComputeSpec, OptimizerSpec, ProblemSpec
from dsgd_bench.study import plan
from dsgd_bench.trial.scoring.snapshot_budget import RankMemory, host_demand
from tests.support.studies.trials import quadratic_trial


def gpu_trial(kind, optimizer="adamw"):
    """Return a trial whose model takes 1 GiB."""
    return quadratic_trial(
        kind,
        problem=ProblemSpec("message", settings={"dimension": GIB // 4}),
        optimizer=OptimizerSpec(kind=optimizer),
        compute=ComputeSpec(device="cuda"),
        budget=BudgetSpec(steps=1000),
    )


def test_the_optimizer_takes_memory_on_the_gpu_only():
    sgd, adamw = (plan.estimate_cost(gpu_trial("dasgd", x)) for x in ("sgd", "adamw"))
    assert (sgd.gpu_memory, adamw.gpu_memory) == (6 * GIB, 8 * GIB)
    assert sgd.memory_per_rank == adamw.memory_per_rank


def test_a_host_needs_no_room_for_the_vectors_of_its_gpus():
    trial = gpu_trial("dasgd")
    sizes = RankMemory(trial, GIB, 0, 4)
    # Three models for the evaluation, two pinned ones, and three snapshots.
    budget = sizes.budget(host_demand(trial), 8 * GIB)
    assert not sizes.shortage(budget, 8 * GIB, "here")
    assert sizes.shortage(budget, 7 * GIB, "here")
