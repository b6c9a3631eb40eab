"""A folder of several commands gives the answer of its latest settings."""

import pytest

import dsgd_bench as db
from dsgd_bench.tools.bundles import bundle
from tests.integration.compat.released_data import unpack

EVERY_FIXTURE = pytest.mark.parametrize(
    "fixture", ["commands-0.8.0", "commands-1", "summary-8"]
)


@EVERY_FIXTURE
def test_the_mistaken_target_is_read_but_left_out(fixture, tmp_path):
    (study,) = db.load(unpack(fixture, tmp_path) / "results").report.studies
    assert (len(study.rows), study.left_out) == (6, 2)
    selected = {(run.trial.ranks, run.trial.target) for run in study.selected.rows}
    assert selected == {(2, "loss ≤ 1.7"), (3, "loss ≤ 1.7")}


@pytest.mark.slow
@EVERY_FIXTURE
def test_its_bundle_is_verified(fixture, tmp_path):
    checked = bundle.check_bundle(unpack(fixture, tmp_path) / "bundle.tar.gz")
    assert checked.differences == ()
    assert checked.report.studies[0].left_out == 2


def test_the_second_format_of_the_record_selects_the_same_trials(tmp_path):
    folder = unpack("commands-1", tmp_path / "first") / "results/corrected"
    (before,) = db.load(folder).report.studies
    record = (
        unpack("commands-2", tmp_path / "second") / "results/corrected/commands.json"
    )
    record.replace(folder / record.name)
    (after,) = db.load(folder).report.studies
    assert (after.left_out_ids, after.missing) == (before.left_out_ids, ())
