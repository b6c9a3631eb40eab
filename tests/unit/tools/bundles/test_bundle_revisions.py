"""Settings that were added after a bundle was written are not differences."""

import pytest

from dsgd_bench.spec.trial import AlgorithmSpec, BudgetSpec, ProblemSpec, Trial
from dsgd_bench.tools.bundles.bundle_comparison import ReportComparison
from dsgd_bench.tools.bundles.bundle_revisions import added_settings

ADDED = added_settings(
    [
        Trial(
            ranks=2,
            algorithm=AlgorithmSpec("choco", {"graph": "ring"}),
            problem=ProblemSpec("quadratic"),
            budget=BudgetSpec(),
        )
    ]
)


@pytest.mark.parametrize(
    ("column", "stored", "same_code", "differences"),
    [
        ("algorithm.density", "", False, 0),
        ("problem.dimension", "", False, 0),
        ("algorithm.density", "2", False, 1),
        ("algorithm.density", "", True, 1),
        ("algorithm.graph", "", False, 1),
    ],
)
def test_only_an_added_setting_may_be_empty(column, stored, same_code, differences):
    comparison = ReportComparison((), same_code, added_settings=ADDED)
    comparison.add("t.csv", f"a,{column}\n0,{stored}\n", f"a,{column}\n0,1\n")
    assert len(comparison.differences) == differences


@pytest.mark.parametrize("is_earlier", [False, True])
def test_earlier_advice_excuses_predictions_but_no_measurement(is_earlier):
    header = "hours_to_target [h],standing,samples_per_second [1/s]\n"
    comparison = ReportComparison((), same_code=False, is_other_release=is_earlier)
    comparison.add("summary.csv", header + "19,winner,150", header + "21,tied,160")
    assert len(comparison.differences) == (1 if is_earlier else 3)
    assert "samples_per_second" in comparison.differences[-1]
