"""Linear speedup and the 1 / sqrt(n K) law, on a quadratic whose errors are known.

With unit curvature and a fresh sample for every gradient, the average model x of n
workers follows x <- x - lr (x - c), where c is the mean of n sampled centers. With q =
(1 - lr)^2, its expected excess loss after k steps is

    e_k = q^k e_0 + (lr^2 / n) f* (1 - q^k) / (1 - q)

This holds on any graph that conserves the mean: gradients are linear in the models, so
the workers' disagreement cancels in the mean gradient.
"""

from itertools import pairwise
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from msgspec.structs import replace

from dsgd_bench import graphs
from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    BudgetSpec,
    ComputeSpec,
    MeasureSpec,
    OptimizerSpec,
    ProblemSpec,
    Trial,
)
from dsgd_bench.trace.reader import Trace
from tests.unit.study.test_simulation import simulate, trial

C = 1 / 8
GRADIENTS = (1024, 4096)
QUADRATIC = ProblemSpec(
    "quadratic",
    batch=1,
    dtype="float64",
    settings={
        "dimension": 100,
        "samples": 16_384,
        "conditioning": 1.0,
        "spread": 8.0,
    },
)


def make_trial(
    kind: str, workers: int, gradients: int, lr: float | None = None, **settings: str
) -> Trial:
    """Return a trial whose learning rate defaults to C sqrt(n / K)."""
    steps = gradients // workers
    return trial(
        kind,
        algorithm=AlgorithmSpec(kind, settings),
        ranks=workers,
        problem=QUADRATIC,
        budget=BudgetSpec(steps=steps),
        optimizer=OptimizerSpec(lr=lr or C * (workers / steps) ** 0.5),
        measure=MeasureSpec(snapshots=260),
    )


def expected_excess(trace: Trace) -> float:
    """Return the theoretical excess loss of the average model over the run."""
    n, lr = trace.trial.ranks, trace.trial.optimizer.lr
    steps = trace.trial.budget.steps or 0
    q = (1 - lr) ** 2
    lowest = trace.optimum or 0.0
    faded = q ** np.arange(steps + 1)
    left = faded * (trace["loss_of_mean"][0] - lowest)
    noise = lr**2 / n * lowest * (1 - faded) / (1 - q)
    return float(np.trapezoid(left + noise)) / steps


@pytest.fixture(scope="module")
def allreduce(tmp_path_factory: pytest.TempPathFactory) -> dict[Any, Trace]:
    """Return AllReduce-SGD traces, keyed by the numbers of workers and gradients."""
    keys = [(n, gradients) for n in (1, 4, 16) for gradients in GRADIENTS]
    trials = [make_trial("allreduce", *key) for key in keys]
    folder = tmp_path_factory.mktemp("allreduce")
    return dict(zip(keys, simulate(folder, *trials), strict=True))


def exponents(runs: list[RunMetrics]) -> list[float]:
    """Return the exponents of the power laws between neighboring runs."""
    points = [(np.log(run.times.gradients), np.log(run.quality.excess)) for run in runs]
    return [(e - f) / (m - n) for (n, f), (m, e) in pairwise(points)]


@pytest.mark.slow
def test_excess_loss_matches_closed_form(allreduce: dict[Any, Trace]) -> None:
    for trace in allreduce.values():
        assert summarize(trace).quality.excess == pytest.approx(
            expected_excess(trace), rel=0.1
        )


@pytest.mark.slow
def test_excess_loss_falls_with_square_root_of_gradient_count(
    allreduce: dict[Any, Trace],
) -> None:
    for n in (1, 4, 16):
        runs = [summarize(allreduce[n, gradients]) for gradients in GRADIENTS]
        assert exponents(runs) == pytest.approx([-0.5], abs=0.06)


@pytest.mark.slow
def test_square_root_law_needs_lr_scaled_by_steps(
    tmp_path: Path,
) -> None:
    fixed = (
        make_trial("allreduce", 4, gradients, lr=1 / 32) for gradients in GRADIENTS
    )
    (exponent,) = exponents(list(map(summarize, simulate(tmp_path, *fixed))))
    assert exponent > -0.3


@pytest.mark.slow
def test_excess_loss_is_independent_of_worker_count(
    allreduce: dict[Any, Trace],
) -> None:
    for gradients in GRADIENTS:
        one, *options = (
            summarize(allreduce[n, gradients]).quality.excess for n in (1, 4, 16)
        )
        assert options == pytest.approx([one, one], rel=0.05)


@pytest.mark.slow
def test_linear_speedup_needs_lr_scaled_by_workers(
    allreduce: dict[Any, Trace], tmp_path: Path
) -> None:
    alone = C * (16 / 4096) ** 0.5
    (trace,) = simulate(tmp_path, make_trial("allreduce", 16, 4096, lr=alone))
    one = summarize(allreduce[1, 4096]).quality.excess
    assert (summarize(trace).quality.excess or 0.0) > 1.5 * (one or 0.0)


@pytest.mark.parametrize(
    ("kind", "graph"),
    [
        ("dpsgd", "ring"),
        ("dpsgd-atc", "hypercube"),
        ("sgp", "one-peer-exponential"),
    ],
)
@pytest.mark.slow
def test_average_model_on_quadratic_is_independent_of_graph(
    kind: str, graph: str, allreduce: dict[Any, Trace], tmp_path: Path
) -> None:
    # With equal gradient times all workers are at the same step at most grid times.
    equal = ComputeSpec("emulated", 0.3)
    spec = replace(make_trial(kind, 16, 1024, graph=graph), compute=equal)
    (trace,) = simulate(tmp_path, spec)
    steps, other = trace["copy_steps"].astype(int), allreduce[16, 1024]
    in_step = np.ptp(steps, axis=0) == 0
    assert in_step.sum() > 32
    assert other["copy_steps"][0].tolist() == list(range(65))
    expected = other["loss_of_mean"][steps[0, in_step]]
    np.testing.assert_allclose(trace["loss_of_mean"][in_step], expected, rtol=1e-10)


@pytest.mark.slow
def test_dpsgd_local_model_error_depends_on_graph(
    tmp_path: Path,
) -> None:
    """Along an eigenvector of W with eigenvalue v, the error decays by v - lr."""
    (trace,) = simulate(tmp_path, make_trial("dpsgd", 16, 1024, graph="ring"))
    run, lr, n = summarize(trace), trace.trial.optimizer.lr, 16
    weights = graphs.make("ring", n).weights()
    factors = (np.sort(np.linalg.eigvalsh(weights))[:-1] - lr) ** 2
    steps = np.arange(65)[:, None]
    spread = lr**2 * ((1 - factors**steps) / (1 - factors)).sum(axis=1) / n
    apart = float(np.trapezoid(spread * (trace.optimum or 0.0))) / 64
    assert (run.quality.local_excess or 0.0) - (
        run.quality.excess or 0.0
    ) == pytest.approx(apart, rel=0.1)


@pytest.mark.parametrize("gradients", GRADIENTS)
@pytest.mark.slow
def test_adpsgd_has_same_speedup(gradients: int, tmp_path: Path) -> None:
    (trace,) = simulate(tmp_path, make_trial("adpsgd", 16, gradients))
    assert summarize(trace).quality.excess == pytest.approx(
        expected_excess(trace), rel=0.15
    )
