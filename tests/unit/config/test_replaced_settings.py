"""Removal of the settings that an override makes meaningless."""

from dsgd_bench.config import replaced_settings


def test_overriding_the_algorithm_drops_the_control():
    tables = {"algorithm": [{"kind": "sgp"}, {"kind": "independent"}]}
    drop_control = replaced_settings.without_replaced_control
    overrides = {"algorithm": {"kind": "dpsgd"}}
    assert drop_control(tables, overrides) == {"algorithm": [{"kind": "sgp"}]}
    assert drop_control(tables, {}) == tables


def test_overriding_the_problem_drops_its_settings_but_not_misspelled_keys():
    problem = {"kind": "quadratic", "batch": 4, "hidden": [8], "hiden": [8]}
    tables = replaced_settings.without_replaced_problem(
        {"problem": problem}, {"problem": {"kind": "quadratic"}}
    )
    assert list(tables["problem"]) == ["kind", "batch", "hiden"]
