"""The trials that join a race or a narrowed command; none of them is run."""

import pytest
from msgspec import structs

from dsgd_bench.analysis.aggregation import group_runs
from dsgd_bench.analysis.selection.folder import read_missing, select_in_folder
from dsgd_bench.spec.trial import BudgetSpec
from dsgd_bench.tools.history.regressions import group_by_config
from dsgd_bench.trace import trials
from tests.unit.analysis.selection.test_folder import (
    FOLDER,
    list_runs,
    read,
    select,
    start,
)


@pytest.fixture(autouse=True)
def empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def race(changes, *, has_own_budgets=True):
    """Return a study as the answer of a race, in which all trials are leaders'."""
    study, raced = read(changes), []
    for trial in study.trials:
        fields = {"cell": structs.replace(trial.cell, role="leader")}
        if has_own_budgets:
            fields["budget"] = BudgetSpec(samples=100 + trial.seed)
            fields["origins"] = {"budget": "race"}
        raced.append(structs.replace(trial, **fields))
    return structs.replace(study, trials=tuple(raced))


def list_roles():
    ids = {folder: folder.name for folder in trials.find(FOLDER)}
    selection = select_in_folder(FOLDER, ids, list_runs(), is_simulated=False)
    return {name: trial.cell.role for name, trial in selection.described.items()}


def test_the_budgets_of_a_race_do_not_split_a_configuration():
    start(race(["study.repeats=3"]))
    for groups in group_runs(list_runs()), group_by_config(list_runs()).values():
        assert [len(group.runs) for group in groups] == [3, 3]


@pytest.mark.parametrize("first", [read, race])
def test_only_other_sizes_join_a_race(first):
    earlier = first(
        ["study.repeats=5", "study.ranks=2,4", "algorithm.kind=allreduce,sgp"]
    )
    start(earlier)
    latest = start(race(["study.repeats=4"]))
    assert select() > latest
    joined = [run.trial for run in list_runs() if run.trial.id in select() - latest]
    assert [trial.ranks for trial in joined] == [4] * 10
    assert {x for x, role in list_roles().items() if role} <= select()


@pytest.mark.parametrize("has_own_budgets", [True, False])
@pytest.mark.parametrize("change", ["algorithm.kind=allreduce,sgp", "study.repeats=5"])
def test_a_race_does_not_join_a_command_with_other_trials(has_own_budgets, change):
    start(race(["study.repeats=4"], has_own_budgets=has_own_budgets))
    latest = start(read([change]))
    assert select() == latest
    assert not any(list_roles().values())


def test_a_command_for_the_same_rows_keeps_a_confirmation():
    confirmed = start(race(["study.repeats=4"], has_own_budgets=False))
    start(read())
    assert select() == confirmed
    assert set(list_roles().values()) == {"leader"}


@pytest.mark.parametrize(
    "change", ["algorithm.kind=allreduce,sgp", "study.ranks=2", "study.repeats=1"]
)
def test_a_command_that_narrows_an_interrupted_one_stands_alone(change):
    whole = ["algorithm.kind=allreduce,adpsgd,sgp,dasgd", "study.ranks=2,4"]
    whole.append("study.repeats=2")
    start(read(whole), without=["dasgd"])
    key = change.partition("=")[0]
    latest = start(read([*(x for x in whole if not x.startswith(key)), change]))
    assert select() == latest
    assert not read_missing(FOLDER)
