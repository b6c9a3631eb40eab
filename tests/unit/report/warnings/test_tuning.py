"""Warnings about unfair tuning."""

import pytest

from tests.support.runs.tuned_runs import runs, straggler_study, study_of, swept_study


@pytest.mark.parametrize(
    ("options", "kind", "text"),
    [
        ({"tuned": False}, "partly-tuned", "they are: AD-PSGD."),
        ({"trials": 48}, "unequal-tuning", "12 for all-reduce; 48 for AD-PSGD"),
        ({"at_edge": ("optimizer.lr",)}, "range-edge", "optimizer.lr of AD-PSGD"),
    ],
)
def test_warns_about_an_unfair_search(options, kind, text):
    reference = runs("allreduce", 1.0, lr=0.4)
    (warning,) = study_of(reference, runs("adpsgd", 2.0, lr=0.1, **options)).warnings
    assert warning.kind == kind
    assert text in warning.text


def test_sweep_warns_about_shared_seeds():
    assert [warning.kind for warning in swept_study().warnings] == ["shared-seeds"]


def test_fair_tuning_has_no_warning_about_tuning():
    kinds = [warning.kind for warning in straggler_study().warnings]
    assert kinds == ["no-balanced-baseline"]
