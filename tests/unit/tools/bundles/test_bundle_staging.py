"""Redacted copies of results folders."""

import pytest

from dsgd_bench import report
from dsgd_bench.tools.bundles import bundle
from tests.support.runs.bundle_files import read_members
from tests.support.runs.private_results import private_markers, save


@pytest.fixture(autouse=True)
def _no_figures(monkeypatch):
    monkeypatch.setattr(report.report, "find_spec", lambda _: None)


@pytest.mark.slow
def test_redacted_paths_stay_distinct(tmp_path, any_trace_is_valid):
    for top in ("a", "b"):
        for user in ("NAMEa", "NAMEb"):
            study = tmp_path / top / "home" / "NAMEc" / "toy"
            save(study, settings={"file": f"/home/{user}/train.csv"})
    bundle.create_bundle([tmp_path / "a", tmp_path / "b"], tmp_path / "b.tar.gz")
    members = read_members(tmp_path / "b.tar.gz")
    assert private_markers(*members.values()) == set()
    checked = bundle.check_bundle(tmp_path / "b.tar.gz")
    assert [len(study.configs) for study in checked.report.studies] == [2, 2]
