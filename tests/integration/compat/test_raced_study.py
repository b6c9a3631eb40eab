"""A stored race keeps its result, which depends on the roles in its record."""

import json
from pathlib import Path

import pytest

import dsgd_bench as db
from dsgd_bench.tools.bundles import bundle
from dsgd_bench.trace import trials
from tests.integration.compat.raced_study import FOLDER
from tests.integration.compat.released_data import unpack


@pytest.fixture
def stored(tmp_path, monkeypatch, no_figures):
    """Work in the fixture, and return the result that its summary has."""
    monkeypatch.chdir(unpack("commands-6", tmp_path))
    (study,) = json.loads((FOLDER / "summary.json").read_text())["studies"]
    return study["winners"][0]["result"]


def check_result(verdicts, stored):
    (verdict,) = verdicts
    assert (verdict.result.basis, verdict.result.seeds) == ("race", stored["seeds"])
    assert verdict.result.speedup == pytest.approx(stored["speedup"])
    assert verdict.result.interval == pytest.approx(tuple(stored["interval"]))


def test_the_folder_and_its_listed_trials_have_the_result(stored):
    check_result(db.load(FOLDER).verdicts, stored)
    ids = {folder.name for folder in trials.find(FOLDER)}
    check_result(db.Results(FOLDER, ids=ids).verdicts, stored)


@pytest.mark.slow
@pytest.mark.ci
def test_a_bundle_has_the_result(stored):
    bundle.create_bundle([FOLDER], Path("bundle.tar.gz"))
    checked = bundle.check_bundle(Path("bundle.tar.gz"))
    assert checked.differences == ()
    check_result(checked.report.studies[0].verdicts, stored)
