"""Core contention: transfers slow down gradient computation on their node."""

import pytest

from dsgd_bench import problems
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.fabric.virtual.flow_network import create_interconnect
from dsgd_bench.spec.network import LinkSpec, NetworkSpec
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    BudgetSpec,
    ComputeSpec,
    ProblemSpec,
    Trial,
)
from dsgd_bench.trial.worker import TrialWorker

BANDWIDTH = 8e6


def gradient_times(transfer: float, share: float, per_node: int = 1) -> list[float]:
    """Return the duration of 1 s gradients on three nodes while node 0 sends to 1."""
    trial = Trial(
        ranks=3 * per_node,
        algorithm=AlgorithmSpec("allreduce"),
        problem=ProblemSpec("quadratic"),
        compute=ComputeSpec("emulated", 1.0),
        budget=BudgetSpec(steps=1),
    )
    spec = NetworkSpec(
        inter_node=LinkSpec(bandwidth=BANDWIDTH),
        model="flows",
        ranks_per_node=per_node,
        cpu_rate=share and BANDWIDTH / share,
    )
    network, problem = (
        create_interconnect(spec, trial.ranks),
        problems.make(trial.problem, 0),
    )

    def work(fabric: Fabric) -> float:
        if fabric.rank == 0:
            network.message(0, per_node, transfer * BANDWIDTH / 8, 0.0)
        TrialWorker(trial, problem, fabric).gradient(
            problem.initial(), problem.initial()
        )
        assert fabric.ledger.training.compute == pytest.approx(fabric.now())
        return fabric.now()

    return World(trial.ranks, network).run(work)


@pytest.mark.parametrize(
    ("transfer", "share", "seconds"),
    [
        pytest.param(10.0, 0.0, 1.0, id="free by default"),
        pytest.param(0.5, 0.2, 1 + 0.2 * 0.5, id="over before the gradient"),
        pytest.param(10.0, 0.2, 1 / (1 - 0.2), id="steady"),
        pytest.param(10.0, 3.0, 2.0, id="half of the core at most"),
    ],
)
def test_transfer_slows_only_sender_and_receiver(transfer, share, seconds):
    assert gradient_times(transfer, share) == pytest.approx(
        [seconds, seconds, 1], rel=2e-3
    )


def test_lost_time_is_split_equally_within_node():
    assert gradient_times(0.5, 0.2, per_node=2) == pytest.approx([1.05] * 4 + [1.0] * 2)
