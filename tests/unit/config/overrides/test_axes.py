"""``axes.algorithms`` and ``axes.slowdowns``: the cells that they select."""

import tomllib
from functools import cache

import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config import read_study, shipped
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.overrides import axes
from dsgd_bench.errors import ConfigError

SWEEP = tomllib.loads(shipped.study_file("sweep").read_text())

ALWAYS = {"allreduce", "allreduce-balanced", "independent"}


@cache
def read_whole_sweep():
    return {trial_id(trial): trial for trial in read_study("sweep").trials}


def select_kinds(names, tables=SWEEP):
    selected = axes.select(tables, {"axes": {"algorithms": names}})["algorithm"]
    kinds = [table["kind"] for table in selected]
    return {x for kind in kinds for x in (kind if isinstance(kind, list) else [kind])}


def read_slowdowns(names, changes=None):
    given = {"axes.algorithms": ["sgp"], "axes.slowdowns": names}
    return read_study("sweep", given | (changes or {})).trials


@pytest.mark.slow
def test_named_rows_have_the_trials_of_the_whole_sweep():
    trials = read_study("sweep", {"axes.algorithms": ["AD-PSGD", "OD-SGD"]}).trials
    whole = read_whole_sweep().items()
    left_out = "sgp", "osgp", "dasgd"
    expected = {name for name, x in whole if x.algorithm.kind not in left_out}
    assert set(map(trial_id, trials)) == expected


def test_every_algorithm_is_found_by_its_name_and_its_printed_name():
    for kind, facts in ALGORITHMS.items():
        row = "odsgd-colocated" if kind == "odsgd" else kind
        for name in kind, facts.display_name, facts.display_name.upper():
            assert select_kinds([name]) == ALWAYS | {row}, name


def test_an_algorithm_with_its_own_momentum_runs():
    trials = read_study("sweep", {"axes.algorithms": ["QGM"], "study.ranks": 3}).trials
    assert {t.optimizer.momentum for t in trials if t.algorithm.kind == "qgm"} == {0}


def test_a_study_without_all_reduce_gets_it():
    assert select_kinds(["dpsgd"], {"algorithm": {"kind": "sgp"}}) == {
        "allreduce",
        "dpsgd",
    }


@pytest.mark.parametrize(
    ("changes", "factors"), [({}, {4}), ({"problem.shards.by": "dirichlet"}, set())]
)
def test_a_copy_without_balancing_gets_it_under_a_straggler(changes, factors):
    copy = SWEEP | {"algorithm": {"kind": "sgp"}, "exclude": []}
    given = {"axes.algorithms": ["sgp"], "axes.slowdowns": ["none", "4x", "delays"]}
    trials = read_study(copy, given | changes | {"study.ranks": 3}).trials
    balanced = [x for x in trials if x.algorithm.kind == "allreduce-balanced"]
    assert {trial.slowdown.factor for trial in balanced} == factors


@pytest.mark.slow
def test_the_shipped_slowdowns_have_the_trials_of_the_whole_sweep():
    names = ["none", "2x", "10x", "random delays", "large-messages"]
    trials = read_study("sweep", {"axes.slowdowns": names}).trials
    assert set(map(trial_id, trials)) == read_whole_sweep().keys()


@pytest.mark.parametrize(
    ("changes", "long_sizes"),
    [({}, [5]), ({"exclude": []}, [3, 5])],
)
def test_long_trials_run_only_at_the_largest_size(changes, long_sizes):
    names = ["1x", "9.5x", "16x", "delays"]
    trials = read_slowdowns(names, changes | {"study.ranks": [3, 5]})
    cells = [
        (trial.slowdown.kind, trial.slowdown.factor, trial.ranks)
        for trial in trials
        if trial.algorithm.kind in ("sgp", "osgp")
    ]
    expected = [("none", 1, 3), ("none", 1, 5), ("constant", 9.5, 3)]
    expected += [("constant", 9.5, 5), *(("constant", 16, n) for n in long_sizes)]
    expected += [("heavy-tailed", 2, n) for n in long_sizes]
    assert sorted(cells) == sorted(expected)


@pytest.mark.parametrize(
    ("names", "changes", "links"),
    [
        (["1Gbit", "20M"], {}, {(2_560_000, 1e9), (2_560_000, 2e7)}),
        (["none", "1Gbit/s"], {}, {(0, 0), (2_560_000, 1e9)}),
        (["large-messages", "1G"], {}, {(2_560_000, 0), (2_560_000, 1e9)}),
        (["none", "1G"], {"compute.parameters": 10**6}, {(10**6, 0), (10**6, 1e9)}),
        (["1G"], {"compute.mode": "measured"}, {(0, 1e9)}),
    ],
)
def test_a_link_rate_has_large_messages_or_the_users(names, changes, links):
    trials = read_slowdowns(names, changes | {"study.ranks": [2, 3]})
    assert {(t.compute.parameters, t.slowdown.links.bandwidth) for t in trials} == links
    throttled = [trial for trial in trials if trial.slowdown.links.bandwidth]
    assert {trial.ranks for trial in throttled} == ({3} if "none" in names else {2, 3})
    assert {"allreduce-bucketed", "osgp"} <= {t.algorithm.kind for t in throttled}


def test_a_copy_keeps_its_own_straggler():
    copy = SWEEP | {"slowdown": {"kind": "constant", "ranks": [1], "factor": 3}}
    changes = {"axes.slowdowns": ["4x", "delays"], "study.ranks": 2}
    found = {
        (trial.slowdown.kind, trial.slowdown.ranks, trial.slowdown.factor)
        for trial in read_study(copy, changes).trials
    }
    assert found == {("constant", (1,), 4), ("heavy-tailed", (), 2)}


def test_other_overrides_apply_to_the_selection():
    changes = {"slowdown.ranks": [1], "algorithm.graph": "ring", "study.ranks": 3}
    trials = read_slowdowns(["none", "4x"], changes | {"benchmark.add": ["dpsgd"]})
    graphs = {t.algorithm.kind: t.algorithm.settings.get("graph") for t in trials}
    assert graphs == dict.fromkeys(ALWAYS) | {"sgp": "ring", "dpsgd": "ring"}
    assert {trial.slowdown.ranks for trial in trials} == {(), (1,)}


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"axes.algorithms": ["adpsdg"]}, "did you mean 'adpsgd'"),
        ({"axes.algorithms": ["sgp"], "algorithm.kind": "sgp"}, "both give"),
        ({"axes.slowdowns": ["4x"], "slowdown.factor": 3}, "both give"),
        ({"axes.slowdowns": ["delay"]}, "did you mean 'delays'"),
        ({"axes.slowdowns": ["4"]}, "did you mean '4x'"),
        ({"axes.slowdowns": ["x4"]}, "did you mean '4x'"),
        ({"axes.slowdowns": ["10ms"]}, "is a time, not a slowdown"),
        ({"axes.slowdowns": ["3x 1Gbit"]}, "is not a slowdown"),
        ({"axes.slowdowns": ["0.5x"]}, "'0.5x' is 0.5 but must be"),
        ({"axes.slowdowns": ["1GB"]}, "may be in bytes"),
        ({"axes.slowdowns": ["0Gbit"]}, "is not a bit rate"),
        ({"axes.slowdowns": [""]}, "is not a slowdown"),
    ],
)
def test_invalid_selections_are_rejected(changes, message):
    with pytest.raises(ConfigError, match=message):
        read_study("sweep", changes)


@pytest.mark.parametrize("names", [["500Mbit"], ["none", "500Mbit"]])
def test_a_single_overridden_algorithm_keeps_a_named_link_rate(names):
    given = {"algorithm.kind": "allreduce", "axes.slowdowns": names, "study.ranks": 4}
    rates = [x.slowdown.links.bandwidth for x in read_study("sweep", given).trials]
    assert sorted(rates) == [0.0 if name == "none" else 5e8 for name in names]


def test_swapped_letters_suggest_the_meant_algorithm():
    with pytest.raises(ConfigError, match="did you mean 'sgp'"):
        select_kinds(["spg"])
