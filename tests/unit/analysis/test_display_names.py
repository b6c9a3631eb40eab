"""The names of algorithms in sentences and figures."""

import pytest
from msgspec.structs import replace

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.aggregation import group_runs, run_without_trace
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.analysis.display_names import name_kind
from dsgd_bench.slowdowns.kinds import KINDS
from tests.support.runs import synthetic


def run(kind, ranks=4, lr=0.1, **settings):
    trial = synthetic.make_trial(kind, ranks=ranks, settings=settings)
    trial = replace(trial, optimizer=replace(trial.optimizer, lr=lr))
    return run_without_trace(trial, study="toy", status="crashed", reason="")


def names_of(*runs):
    configs = compare_configs(group_runs(runs))
    return sorted(config.name for config in configs)


@pytest.mark.parametrize(
    ("kind", "name"),
    [
        ("allreduce", "all-reduce"),
        ("adpsgd", "AD-PSGD"),
        ("odsgd-colocated", "colocated OD-SGD"),
        ("localsgd", "Local SGD"),
        ("my_sgd", "my_sgd"),
        ("absent.py:my_sgd", "absent.py:my_sgd"),
    ],
)
def test_a_kind_is_spelled_as_in_its_paper(kind, name):
    assert name_kind(kind) == name


def test_every_algorithm_has_a_short_name_of_its_own():
    names = set(map(name_kind, ALGORITHMS))
    assert len(names) == len(ALGORITHMS)
    assert not [name for name in names if len(name) > 26 or "," in name]


def test_every_algorithm_and_slowdown_declares_its_name():
    assert all(entry.display_name for entry in (*ALGORITHMS.values(), *KINDS.values()))


def test_forms_share_a_row_unless_they_compete():
    plain, bucketed = "allreduce", "allreduce-bucketed"
    assert names_of(run(plain, 4), run(bucketed, 8)) == ["all-reduce"] * 2
    assert len(set(names_of(run(plain), run(bucketed)))) == 2


def test_settings_that_follow_the_size_leave_one_name():
    runs = run("odsgd", 4, 0.1, warmup=3), run("odsgd", 8, 0.2, warmup=3, servers=2)
    assert names_of(*runs, run("sgp", lr=0.3)) == ["OD-SGD", "OD-SGD", "SGP"]


def test_a_variant_keeps_its_settings():
    assert names_of(run("localsgd", every=3)) == ["Local SGD (every 3)"]


def test_rivals_of_one_kind_are_told_apart():
    assert names_of(run("sgp"), run("sgp", lr=0.2)) == ["SGP (lr 0.1)", "SGP (lr 0.2)"]
    runs = run("odsgd", warmup=1), run("odsgd", lr=0.2, warmup=2)
    assert names_of(*runs) == ["OD-SGD (warmup 1)", "OD-SGD (warmup 2)"]
