"""The candidates among which a plan chooses, and the sizes of ``forms.contenders``."""

import pytest

import dsgd_bench as db
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import preparation

DELAYS = {
    "forms.contenders": True,
    "study.ranks": 4,
    "axes.algorithms": ["sgp"],
    "axes.slowdowns": ["delays"],
}


def list_roles(changes):
    trials = db.read_study("sweep", DELAYS | changes).trials
    return sorted((trial.algorithm.kind, trial.cell.role) for trial in trials)


def test_every_accumulation_is_a_candidate():
    assert list_roles({}) == [("allreduce", "candidate")] * 4 + [("sgp", "candidate")]


def test_the_default_sweep_has_no_candidates():
    assert not any(trial.cell.role for trial in db.read_study("sweep").trials)


@pytest.mark.parametrize(("hidden", "role"), [({}, ""), ({"hidden": [8]}, "candidate")])
def test_the_control_is_a_candidate_only_under_a_pilot(hidden, role):
    changes = {"axes.slowdowns": ["none"]}
    changes |= {f"problem.{key}": value for key, value in hidden.items()}
    assert ("independent", role) in list_roles(changes)


@pytest.mark.parametrize(
    ("changes", "sizes"), [({}, {8}), ({"study.ranks": [2, 4]}, {2, 4})]
)
def test_only_the_largest_size_runs_unless_sizes_are_written(changes, sizes):
    axes = {"axes.algorithms": ["sgp"], "axes.slowdowns": ["none"]}
    study = db.read_study("sweep", {"forms.contenders": True} | axes | changes)
    site = preparation.Site(Machine(), "network")
    prepared = preparation.prepare_study(study, site)
    assert {trial.mpi_ranks for trial in prepared.trials} == sizes


@pytest.mark.parametrize(
    ("study", "changes", "message"),
    [
        ("smoke", {"forms.contenders": True}, "needs the predictions of the sweep"),
        ("sweep", DELAYS | {"forms.always": ["spg"]}, "'spg', which is not an"),
    ],
)
def test_invalid_uses_are_rejected(study, changes, message):
    with pytest.raises(ConfigError, match=message):
        db.read_study(study, changes)
