"""The section on verification in reports."""

import h5py
import pytest

from dsgd_bench import report
from tests.support.studies.verified_trials import finished_trial

pytestmark = pytest.mark.usefixtures("few_figures_in_module")


def test_report_summarizes_valid_trials_in_one_line(tmp_path):
    finished_trial(tmp_path, "allreduce")
    finished_trial(tmp_path, "adpsgd")
    result = report.write_report(tmp_path)
    assert "checks of 2 finished trials, all pass" in result.terminal()
    for name in ("report.md", "report.html"):
        text = (tmp_path / name).read_text()
        assert "checks of 2 finished trials, all pass" in text
    assert not result.status().invalid


@pytest.mark.parametrize("columns", [60, 200])
def test_report_tabulates_failed_checks(tmp_path, columns):
    with h5py.File(finished_trial(tmp_path, "allreduce"), "r+") as file:
        file["samples_done"][1] = 7.0
    finished_trial(tmp_path, "adpsgd")
    result = report.write_report(tmp_path)
    text = " ".join(result.terminal(columns=columns).split())
    assert "1 of 2 finished trials invalid" in text
    assert "! allreduce on 4 ranks" in text
    for name in ("report.md", "report.html"):
        text = (tmp_path / name).read_text()
        for word in ("every gradient counted", "samples", "32 samples per step"):
            assert word in text
    standing = result.status()
    assert standing.invalid
    assert " FAIL " in standing.sentinel()
    other = {run.trial.id for run in standing.rows if run.trial.algorithm == "adpsgd"}
    assert not result.status(other).invalid, "only the trials that were asked for"
