"""Stale synchronous parallel (SSP): a bounded lead over the slowest worker."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, World
from dsgd_bench.spec.trial import BudgetSpec, OptimizerSpec, SlowdownSpec
from dsgd_bench.testing.harness import DIMENSION, RankRecord, run_rank

COMPUTE = 0.01
SLOW = SlowdownSpec("constant", ranks=(0,), factor=5.0)


def run(
    kind: str, workers: int = 4, servers: int = 1, **options: Any
) -> list[RankRecord]:
    """Run the workers and the servers (the last ranks); return the workers' results."""
    settings = {"servers": servers, **options.pop("settings", {})}

    def work(fabric: Fabric) -> RankRecord:
        return run_rank(fabric, kind, settings=settings, compute=COMPUTE, **options)

    return World(workers + servers, AdversarialNetwork(jitter=0.3)).run(work)[:workers]


@pytest.mark.parametrize("workers", [1, 2, 3, 4, 5, 8])
@pytest.mark.parametrize("servers", [1, 2])
def test_zero_slack_matches_ssgd(workers: int, servers: int) -> None:
    options: dict[str, Any] = {"steps": 9, "slowdown": SLOW}
    actual = run("ssp", workers, servers, settings={"slack": 0}, **options)
    reference = run("ssgd", workers, servers, **options)
    for one, other in zip(actual, reference, strict=True):
        # gradients are applied sequentially: rounding error of nine steps
        np.testing.assert_allclose(one.models, other.models, rtol=0, atol=1e-13)


@pytest.mark.parametrize("slack", [0, 1, 2, 5])
def test_lead_never_exceeds_slack(slack: int) -> None:
    """Before a worker starts step k, every other one has computed k - s gradients."""
    budget = BudgetSpec(seconds=1.0)
    workers = run("ssp", settings={"slack": slack}, slowdown=SLOW, budget=budget)
    begun = [record.column("start") for record in workers]
    taken = [record.column("start") + record.column("compute") for record in workers]
    ahead = 0
    for starts in begun:
        for k, start in enumerate(starts):
            least = min(int((ends <= start).sum()) for ends in taken)
            ahead = max(ahead, k - least)
    assert ahead == slack


def test_unlimited_slack_matches_asgd() -> None:
    options: dict[str, Any] = {"steps": 20, "slowdown": SLOW}
    for one, other in zip(
        run("ssp", settings={"slack": 10**9}, **options),
        run("asgd", **options),
        strict=True,
    ):
        np.testing.assert_array_equal(one.models, other.models)


@pytest.mark.slow
def test_absorbs_transient_but_not_permanent_delays() -> None:
    def steps(slack: int, slowdown: SlowdownSpec) -> int:
        settings, budget = {"slack": slack}, BudgetSpec(seconds=2.0)
        records = run("ssp", settings=settings, slowdown=slowdown, budget=budget)
        return sum(len(record.gradients) for record in records)

    at_times = SlowdownSpec("transient", factor=5.0, probability=0.1)
    assert steps(5, at_times) > 1.3 * steps(0, at_times)
    assert steps(5, SLOW) == pytest.approx(steps(0, SLOW), abs=4 * 6)


def test_straggler_has_equal_weight_in_long_run() -> None:
    """On f_i(x) = 1/4 ||x - c_i||^2, `asgd` is biased toward the fast workers' c_i."""
    mean = np.mean([np.cos(np.arange(DIMENSION) + rank) for rank in range(4)], axis=0)

    def away(kind: str) -> float:
        budget, optimizer = BudgetSpec(seconds=2.0), OptimizerSpec(lr=0.2)
        worker = run(kind, slowdown=SLOW, budget=budget, optimizer=optimizer)[0]
        return float(np.abs(worker.final - mean).max())

    assert away("asgd") > 0.2
    assert away("ssp") < 0.05  # 40 steps leave 0.9**40 = 0.015 of the initial error
