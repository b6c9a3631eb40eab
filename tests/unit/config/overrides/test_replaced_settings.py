"""Removal of the settings that an override makes meaningless."""

import pytest

from dsgd_bench.config import naming, read_study, shipped
from dsgd_bench.config.overrides import replaced_settings

STUDY = {
    "study": {"ranks": 4, "budget": {"steps": 5}},
    "problem": {"kind": "quadratic"},
    "algorithm": [
        {"kind": ["allreduce", "sgp"]},
        {"kind": "odsgd", "warmup": [5, 7], "optimizer": {"lr": 0.2}},
        {"kind": "independent", "optimizer": {"lr": 0.3}},
    ],
}


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ("kind=sgp", [("sgp", 0.1)]),
        ("kind=dpsgd", [("dpsgd", 0.1)]),  # not at the control's learning rate too
        ("kind=sgp,independent", [("independent", 0.3), ("sgp", 0.1)]),
        (
            "kind=odsgd,dpsgd",
            [("dpsgd", 0.1), ("odsgd, warmup 5", 0.2), ("odsgd, warmup 7", 0.2)],
        ),
        ("warmup=9 kind=odsgd", [("odsgd, warmup 9", 0.2)]),
    ],
)
def test_selected_algorithms_keep_their_settings(changes, expected):
    study = read_study(STUDY, [f"algorithm.{change}" for change in changes.split()])
    found = [(naming.label(t.algorithm), t.optimizer.lr) for t in study.trials]
    assert sorted(found) == expected


def test_a_selection_from_a_shipped_study_is_a_part_of_its_trials():
    whole = read_study(shipped.studies()["smoke"])
    for kind in {trial.algorithm.kind for trial in whole.trials}:
        part = read_study(whole, [f"algorithm.kind={kind}"]).trials
        own = (trial for trial in whole.trials if trial.algorithm.kind == kind)
        assert {t.to_json() for t in part} == {t.to_json() for t in own}


def test_overriding_the_problem_drops_its_settings_but_not_misspelled_keys():
    problem = {"kind": "quadratic", "batch": 4, "hidden": [8], "hiden": [8]}
    tables = replaced_settings.without_replaced_problem(
        {"problem": problem}, {"problem": {"kind": "quadratic"}}
    )
    assert list(tables["problem"]) == ["kind", "batch", "hiden"]
