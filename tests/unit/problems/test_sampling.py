"""Loss estimation on a fixed subsample."""

import numpy as np
import pytest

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
