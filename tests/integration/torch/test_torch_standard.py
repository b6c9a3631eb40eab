"""The standard benchmark's PyTorch models, and its computed gradients on GPUs."""

import numpy as np
import pytest

from dsgd_bench.config import read_study
from dsgd_bench.problems import PROBLEMS
from dsgd_bench.report import read_report
from tests.support import emulated_cuda
from tests.support.processes.user_scripts import run_module
from tests.support.studies.standard_runs import as_options

torch = pytest.importorskip("torch", reason="PyTorch is not installed")

pytestmark = [pytest.mark.slow, pytest.mark.timeout(660)]

REDUCED = {
    "small": ["problem.batch=2", "problem.samples=16"],
    "medium": ["problem.batch=4", "problem.shrink=16"],
    "large": ["problem.batch=4", "problem.shrink=32"],
}
ARITHMETIC = {
    "small": "CuPy in float32",
    "medium": "PyTorch in mixed precision (bfloat16, channels-last, cuDNN autotuning)",
    "large": "PyTorch in mixed precision (bfloat16)",
}


@pytest.mark.parametrize(
    ("size", "model"), [("medium", "resnet50"), ("large", "transformer")]
)
@pytest.mark.ci
def test_an_emulated_size_has_the_parameters_of_its_model(size, model):
    changes = f"benchmark.size={size}", "benchmark.gradients=emulated"
    emulated = read_study("standard", changes).trials[0].problem.settings["dimension"]
    assert PROBLEMS["synthetic"](model=model).dimension == emulated


@pytest.mark.parametrize("model", ["resnet50", "transformer"])
def test_the_gradient_is_the_derivative_of_the_loss(model):
    problem = PROBLEMS["synthetic"](model=model, shrink=32, dtype="float64")
    x, indices, parts = problem.initial(), np.arange(4), []
    g, unused = np.zeros_like(x), np.zeros_like(x)
    problem.gradient(x, indices, g, parts.append)
    assert sum(part.stop - part.start for part in parts) == x.size
    step = 1e-8 * g / np.linalg.norm(g)
    more, less = (problem.gradient(x + d, indices, unused) for d in (step, -step))
    assert (more - less) / 2e-8 == pytest.approx(np.linalg.norm(g), rel=1e-3)


@pytest.mark.parametrize("size", ["small", "medium", "large"])
def test_each_size_computes_its_gradients_on_gpus(size, tmp_path):
    reason = emulated_cuda.why_unavailable()
    if reason and torch.cuda.device_count() < 2:
        pytest.skip(f"there are fewer than two GPUs, and {reason}")
    changes = *REDUCED[size], "study.repeats=1", "study.budget.steps=3"
    changes += ("benchmark.round_seconds=1000", "slowdown=[{kind = 'none'}]")
    changes += ("algorithm.kind=allreduce-bucketed,adpsgd-shared",)
    options = "--size", size, "--results", tmp_path, *as_options(changes)
    run_module(2, "dsgd_bench", "run", "standard", *options, on_gpus=True)
    (study,) = read_report(tmp_path).studies
    assert f"gradients computed with {ARITHMETIC[size]}." in study.heading
    assert "no GPUs" not in study.heading
    assert sum(x.rate > 0 for each in study.grid.entries.values() for x in each) == 2
    assert all(run.quality.loss > 0 for run in study.rows)
    marks = {run.trial.algorithm: run.marked for run in study.rows}
    exact = marks["allreduce-bucketed"]
    assert (exact.status, exact.unseen, exact.spread) == ("valid", 0.5, 0.0)
    assert marks["adpsgd-shared"].status == "short"  # and therefore not damaged
