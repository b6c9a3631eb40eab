"""The alpha-spending schedule keeps the error rate of repeated tests."""

import numpy as np
import pytest

from dsgd_bench.analysis.stats import alpha_spending
from dsgd_bench.analysis.stats.paired import (
    CensoredTime,
    Significance,
    compare_pairs,
    holm_significance,
    min_pairs,
)
from tests.support.runs.timed_runs import STUDIES, summarize_runs, timed_runs


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_repeated_reports_keep_the_error_rate(record_property):
    looks = (6, 8, 10, 15, 20, 30)
    rng, wrong = np.random.default_rng(2), 0
    for _ in range(STUDIES):
        pairs = [
            (CensoredTime(x), CensoredTime(1.0)) for x in np.exp(rng.normal(0, 0.1, 30))
        ]
        wrong += any(
            holm_significance([compare_pairs(pairs[:n])]) != [Significance.INCONCLUSIVE]
            for n in looks
        )
    record_property("false_winners", wrong / STUDIES)
    assert wrong / STUDIES <= 0.055


def test_looks_spend_exactly_the_significance_level():
    shares = alpha_spending.UNANIMOUS_SHARE + sum(alpha_spending.LOOK_SHARES.values())
    assert shares == pytest.approx(1.0)


@pytest.mark.parametrize(
    ("comparisons", "repeats"), [(1, 6), (2, 7), (3, 8), (8, 9), (16, 10), (17, 11)]
)
def test_min_pairs_is_necessary_and_sufficient(comparisons, repeats):
    clear = [(CensoredTime(1.0), CensoredTime(2.0))] * repeats
    assert min_pairs(comparisons) == repeats
    assert set(holm_significance([compare_pairs(clear)] * comparisons)) == {
        Significance.FASTER
    }
    assert set(holm_significance([compare_pairs(clear[1:])] * comparisons)) == {
        Significance.INCONCLUSIVE
    }


def test_single_test_p_value_does_not_decide_significance():
    lines = summarize_runs(
        timed_runs("allreduce", [1.0] * 8), timed_runs("adpsgd", [1.01] + [0.8] * 7)
    )
    pairs = [
        (CensoredTime(run.target.seconds), CensoredTime(1.0))
        for run in lines[1].group.runs
    ]
    assert compare_pairs(pairs).single_test_p < 0.05
    assert (lines[1].significance, lines[1].more_repeats) == (
        Significance.INCONCLUSIVE,
        2,
    )
