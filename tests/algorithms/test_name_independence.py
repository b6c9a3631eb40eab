"""No behavior depends on an algorithm's name: a renamed copy gives the same results."""

import ast
import functools
from collections.abc import Callable
from dataclasses import fields, replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import dsgd_bench
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.aggregation import group_runs, summarize
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.analysis.expectations.checks import check_expectations
from dsgd_bench.analysis.metrics.step_time import nic_traffic_ratio
from dsgd_bench.analysis.verification.invariants import verify_trace
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, World
from dsgd_bench.host.links import HostLinks
from dsgd_bench.report.tables import results
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    BudgetSpec,
    ComputeSpec,
    MeasureSpec,
    ProblemSpec,
    SlowdownSpec,
    Trial,
)
from dsgd_bench.testing.harness import run_rank
from dsgd_bench.trace.bounds import step_time_bound
from dsgd_bench.trace.reader import Trace
from tests.support.studies.simulated import simulated
from tests.support.syntax_trees import nodes_of
from tests.support.worlds import Ranks

COPY = "under-another-name"
RANKS, FACTORS = 4, (1.0, 5.0)
NETWORK = AdversarialNetwork(latency=20e-6, bandwidth=1e8)
LINKS = HostLinks(("a", "b", "c", "d"), 1e6, {})


@pytest.fixture
def register_copy(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Return a function that also registers an algorithm under a second name."""

    def enter(kind: str) -> None:
        monkeypatch.setitem(ALGORITHMS, COPY, replace(ALGORITHMS[kind], name=COPY))

    return enter


@pytest.fixture(scope="module")
def simulate_cached(tmp_path_factory: pytest.TempPathFactory) -> Callable[..., Trace]:
    """Return a caching function that simulates a trial with rank 0 as a straggler."""

    @functools.cache
    def once(kind: str, factor: float, warm_up: int | None) -> Trace:
        settings = {} if warm_up is None else {"warmup": warm_up}
        trial = Trial(
            ranks=RANKS,
            algorithm=AlgorithmSpec(kind, settings),
            problem=ProblemSpec("quadratic", settings={"dimension": 200}),
            compute=ComputeSpec("emulated", 0.01),
            slowdown=SlowdownSpec("constant", (0,), factor),
            budget=BudgetSpec(steps=12),
            measure=MeasureSpec(target_loss=1e-3, snapshots=8),
        )
        folder = tmp_path_factory.mktemp(kind)
        return simulated(trial, folder, World(RANKS, NETWORK))

    def run(kind: str, factor: float, warm_up: int | None) -> Trace:
        if kind == COPY:  # the copy is a different algorithm in each test
            return once.__wrapped__(kind, factor, warm_up)
        return once(kind, factor, warm_up)

    return run


def analysis_results(
    kind: str, recorded: Callable[..., Trace], *, copy: bool
) -> dict[str, Any]:
    """Return all analysis results for the runs of an algorithm or of its copy."""
    warm_up = 3 if "warmup" in ALGORITHMS[kind].settings else None
    own = [recorded(COPY if copy else kind, factor, warm_up) for factor in FACTORS]
    runs = [summarize(trace) for trace in own]
    lines = compare_configs(group_runs(runs))
    return {
        "verification": [verify_trace(trace).checks for trace in own],
        "expectations": check_expectations(lines),
        "bounds": [step_time_bound(trace.trial, 1000, LINKS) for trace in own],
        "counted": [nic_traffic_ratio(trace) for trace in own],
        "lines": [
            results.results_table(lines).cells,
            results.details_table(lines).cells,
        ],
    }


@pytest.mark.parametrize("kind", ALGORITHMS)
@pytest.mark.slow
def test_renamed_copy_gives_same_analysis(
    kind: str, simulate_cached: Callable[..., Trace], register_copy: Any
) -> None:
    register_copy(kind)
    original, copy = (
        analysis_results(kind, simulate_cached, copy=False),
        analysis_results(kind, simulate_cached, copy=True),
    )
    assert all(check.passed for checks in copy["verification"] for check in checks)
    for name in original:
        assert repr(copy[name]).replace(COPY, kind) == repr(original[name]), name


def test_renamed_copy_takes_same_steps(
    world: Ranks, size: int, register_copy: Any
) -> None:
    register_copy("dpsgd")

    def work(kind: str) -> Any:
        def both(fabric: Fabric) -> Any:
            return run_rank(fabric, kind, steps=4)

        return world.together(size, both)

    for one, other in zip(work("dpsgd"), work(COPY), strict=True):
        np.testing.assert_array_equal(one.models, other.models)
        assert one.bytes_submitted == other.bytes_submitted


@pytest.mark.slow
def test_every_facts_field_is_used() -> None:
    """An unused field could be wrong without anyone noticing."""
    package = Path(dsgd_bench.__file__).parent
    accessed = {
        node.attr
        for path in package.rglob("*.py")
        for node in nodes_of(path)
        if isinstance(node, ast.Attribute)
    }
    assert {field.name for field in fields(ALGORITHMS["allreduce"])} <= accessed
