"""The sweep and its edited copies keep the trials, names and columns of 0.10.0."""

import json
from pathlib import Path

import pytest

import dsgd_bench as db
from dsgd_bench.report.export.setting_columns import LATEST
from tests.integration.compat import edited_sweeps
from tests.integration.compat.edited_sweeps import (
    COMMANDS,
    CORRECTED,
    EXTENDED,
    NAMED_ROWS,
    UNCHANGED,
)
from tests.integration.compat.released_data import unpack

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _released(tmp_path, monkeypatch, no_figures):
    monkeypatch.chdir(unpack("sweep-0.10.0", tmp_path))


def read(name, key):
    return json.loads(Path(f"{name}.json").read_text())[key]


def compare_plans(study):
    """Return the plans of 0.10.0 and of today, on MPI and simulated."""
    before, now = read("plans", " ".join(study)), edited_sweeps.describe_plan(*study)
    return zip(before, now, strict=True)


def without_ids(names):
    """Return FOM names without the id that tells repeated trials apart."""
    return {name.partition(",id=")[0].removesuffix("]") for name in names}


@pytest.mark.parametrize("study", UNCHANGED, ids=" ".join)
def test_the_shipped_conditions_keep_exactly_their_trials_and_names(study):
    for before, now in compare_plans(study):
        assert now == before


@pytest.mark.parametrize("study", EXTENDED, ids=" ".join)
def test_further_forms_rename_nothing(study):
    for before, now in compare_plans(study):
        assert sorted(set(before["ids"]) - set(now["ids"])) == []
        assert sorted(set(before["fom"]) - set(now["fom"])) == []
        del now["columns"][LATEST][len(before["columns"][LATEST]) :]
        assert now["columns"] == before["columns"]


@pytest.mark.parametrize("overrides", NAMED_ROWS)
def test_named_algorithms_also_have_their_fom_names_of_0_9_0(overrides):
    plans = edited_sweeps.describe_plan("sweep", overrides)
    for before, now in zip(read("named-0.9.0", overrides), plans, strict=True):
        assert sorted(set(before) - set(now["fom"])) == []


@pytest.mark.parametrize("study", CORRECTED, ids=" ".join)
def test_a_corrected_study_loses_only_the_balancing_of_no_straggler(study):
    for before, now in compare_plans(study):
        lost = without_ids(before["fom"]) - without_ids(now["fom"])
        idle = [x for x in lost if "balanced" in x and "slowdown=none" in x]
        assert sorted(lost.difference(idle)) == []


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[pytest.mark.exhaustive] * (name != "probed"))
        for name in COMMANDS
    ],
)
def test_a_command_keeps_its_header_labels_and_figures(name):
    before = read("outputs", name)
    Path("probed").rename("stored")
    now = edited_sweeps.describe_output(name)
    assert now["status"] in (0, 4)
    assert now["header"][: len(before["header"])] == before["header"]
    assert now["header"][-1] == "printed"
    if name == "factor-one":
        # 0.10.0 ran needless trials, and drew the repeated ones as several sizes.
        before["figures"].remove("factor-one__simulated-nodes.png")
        before["fom"] = []
    for key in ("labels", "figures", "fom"):
        assert sorted(set(before[key]) - set(now[key])) == []


def test_a_stored_folder_gets_the_names_of_its_conditions_and_rows():
    points = db.load("probed/sweep").points
    assert set(points["condition"]) == {"no slowdown"}
    assert {"all-reduce", "AD-PSGD", "SGP"} < set(points["row"])
    assert all(points["printed"])
