"""Loss estimation on a fixed subsample."""

import numpy as np
import pytest

from dsgd_bench import problems
from dsgd_bench.config import read_study
from dsgd_bench.problems.sampling import draw_subsample, summarize_losses


def test_subsample_is_sorted_distinct_and_determined_by_the_seed():
    indices = draw_subsample(100, 10, seed=1).tolist()
    assert indices == sorted(set(indices)) == draw_subsample(100, 10, seed=1).tolist()
    assert len(indices) == 10
    assert indices != draw_subsample(100, 10, seed=2).tolist()


def test_summary_adds_the_penalty_and_corrects_for_a_finite_population():
    (evaluation,) = summarize_losses(np.array([[1.0, 3.0]]), 8, [0.5], [0.9])
    assert (evaluation.loss, evaluation.accuracy) == (2.5, 0.9)
    assert evaluation.error == pytest.approx(np.sqrt(1 - 2 / 8))


@pytest.mark.parametrize(
    "problem",
    [
        {"kind": "logistic", "data": "digits"},
        {"kind": "mlp", "data": "digits"},
        {"kind": "transformer"},
        pytest.param({"kind": "torch", "data": "digits"}, marks=pytest.mark.slow),
    ],
    ids=lambda problem: problem["kind"],
)
def test_seeds_evaluate_the_same_samples_only_if_they_share_them(problem):
    if problem["kind"] == "torch":
        pytest.importorskip("torch", reason="PyTorch is not installed")
    tables = {
        "study": {"ranks": 1, "repeats": 2, "budget": {"steps": 1}},
        "problem": problem,
        "algorithm": {"kind": "allreduce"},
    }
    for is_shared in (True, False):
        study = read_study(tables, {"measure.shared_sample": is_shared})
        first, second = map(problems.make_for, study.trials)
        x = first.initial() + np.linspace(0, 0.1, first.dimension, dtype=first.dtype)
        (one,), (other,) = first.evaluate([x], 16), second.evaluate([x], 16)
        assert (one.loss == other.loss) == is_shared
