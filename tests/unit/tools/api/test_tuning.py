"""`dsgd_bench.tune`, and the protection of its output file."""

import pytest

import dsgd_bench as db
from dsgd_bench.errors import ConfigError, TraceError
from dsgd_bench.spec.request import ClusterOptions, Request
from dsgd_bench.study.resolution import resolve
from dsgd_bench.tools.api.tuning import describe_searches
from dsgd_bench.tools.tuning.backends import SimulatorBackend
from tests.support.studies.tuning_studies import (
    BEST_LR,
    make_study,
    replace_training,
    study_tables,
    synthetic_run,
)


@pytest.fixture(autouse=True)
def runs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return replace_training(monkeypatch)


def tune(**options):
    return db.tune(study_tables(), progress=False, **options)


def test_returns_the_study_of_the_written_file(tmp_path, capsys):
    study = tune(ranks=[2, 3])
    assert study.path.resolve() == tmp_path / "results" / "study-tuned.toml"
    assert {(t.ranks, t.optimizer.lr) for t in study.trials} == {
        (2, BEST_LR),
        (3, BEST_LR),
    }
    assert all(trial.tuning.trials == 6 for trial in study.trials)
    assert capsys.readouterr() == ("", "")


def test_replaces_its_own_unedited_file():
    tune()
    assert tune(ranks=3).trials[0].ranks == 3


def test_never_overwrites_an_edited_file(runs):
    path = tune().path
    path.write_text(edited := path.read_text().replace("repeats = 2", "repeats = 3"))
    runs.clear()
    with pytest.raises(ConfigError, match=r"was edited .* choose another output file"):
        tune(ranks=3)
    assert (path.read_text(), runs) == (edited, [])


def test_keeps_a_file_that_is_written_during_the_search(tmp_path, monkeypatch):
    def run(_backend, trial, limit):
        (tmp_path / "out.toml").write_text("notes")
        return synthetic_run(trial, limit)

    monkeypatch.setattr(SimulatorBackend, "run", run)
    with pytest.raises(ConfigError, match="would be overwritten"):
        tune(out="out.toml")
    assert (tmp_path / "out.toml").read_text() == "notes"


@pytest.mark.parametrize(
    "options", [{"out": "missing/out.toml"}, {"out": "."}, {"results": "file/results"}]
)
def test_unwritable_output_fails_before_the_search(tmp_path, runs, options):
    (tmp_path / "file").touch()
    with pytest.raises(TraceError, match=r"cannot (write|create) .*: choose another"):
        tune(**options)
    assert runs == []


def test_probed_profile_is_the_default_for_a_study_without_a_network(tmp_path):
    def search_profile(study, profile):
        cluster = ClusterOptions(profile=profile)
        request = Request(command="tune", study=study, cluster=cluster)
        return describe_searches(resolve(request)).cluster.profile

    assert search_profile(make_study(), None) is None
    (tmp_path / "profile.json").touch()
    assert search_profile(make_study(), None) == "profile.json"
    assert search_profile(make_study(), "ethernet-25") == "ethernet-25"
    assert search_profile(make_study(network={}), None) is None
