"""``forms.contenders``: the planned trials, their roles, and their sizes."""

import pytest
from msgspec import structs

import dsgd_bench as db
from dsgd_bench.config.cells import open_forms
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.contenders import Prediction, RateSearch
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study import preparation

DELAYS = {
    "forms.contenders": True,
    "study.ranks": 4,
    "axes.algorithms": ["sgp"],
    "axes.slowdowns": ["delays"],
}


def list_roles(changes):
    trials = db.read_study("sweep", DELAYS | changes).trials
    return sorted((x.algorithm.kind, x.choice.role if x.choice else "") for x in trials)


def test_every_accumulation_is_a_candidate():
    assert list_roles({}) == [("allreduce", "candidate")] * 4 + [("sgp", "candidate")]


def test_an_added_row_is_required_and_keeps_its_id():
    added = db.read_study("sweep", DELAYS | {"benchmark.add": ["sgp"]}).trials
    assert [x.choice.role for x in added if x.algorithm.kind == "sgp"] == ["required"]
    plain = db.read_study("sweep", DELAYS).trials
    assert set(map(trial_id, added)) == set(map(trial_id, plain))


@pytest.mark.parametrize(
    ("changes", "role"),
    [
        ({"axes.algorithms": ["dpsgd"]}, "required"),
        ({"problem.shards.by": "dirichlet"}, "required"),
        ({"optimizer.lr": 0.1}, ""),
    ],
)
def test_a_row_without_a_prediction_is_no_candidate(changes, role):
    assert list_roles(changes)[-1][1] == role


def test_the_control_has_no_role():
    assert ("independent", "") in list_roles({"axes.slowdowns": ["none"]})


@pytest.mark.parametrize(("steps", "seeds"), [(999, 3), (1000, 1)])
def test_a_short_target_gets_three_seeds(steps, seeds):
    changes = DELAYS | {"optimizer.kind": "adam", "tune.target_steps": steps}
    trials = db.read_study("sweep", changes).trials
    assert {trial.choice.search_seeds for trial in trials} == {seeds}


def test_the_id_depends_on_neither_prediction_nor_search():
    planned = db.read_study("sweep", DELAYS).trials[0]
    form = open_forms.take_place(planned)
    choice = structs.replace(
        form.choice,
        prediction=Prediction(100.0, 2.0),
        search=RateSearch((0.1, 0.17), 1.7, (1.0, None), 3.0),
    )
    optimizer = structs.replace(form.optimizer, lr=0.17)
    searched = structs.replace(form, choice=choice, optimizer=optimizer)
    assert Trial.from_json(searched.to_json()).choice == choice
    assert trial_id(searched) == trial_id(planned)


@pytest.mark.parametrize(
    ("changes", "sizes"), [({}, {8}), ({"study.ranks": [2, 4]}, {2, 4})]
)
def test_only_the_largest_size_runs_unless_sizes_are_written(changes, sizes):
    axes = {"axes.algorithms": ["sgp"], "axes.slowdowns": ["none"]}
    study = db.read_study("sweep", {"forms.contenders": True} | axes | changes)
    site = preparation.Site(Machine(), "network")
    prepared = preparation.prepare_study(study, site, lambda study, _: study)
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
