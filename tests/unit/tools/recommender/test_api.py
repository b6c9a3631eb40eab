"""The rejection of the arguments that ask `recommend` for training runs."""

import shlex

import pytest

import dsgd_bench as db
from dsgd_bench.cli import dispatch


@pytest.fixture(autouse=True)
def workplace(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    yield
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("option", [{"repeats": 1}, {"trials": 8}, {"tune": False}])
def test_an_argument_for_short_runs_is_rejected(option):
    with pytest.raises(db.ConfigError, match="dsgd-bench simulate sweep --ranks 4"):
        db.recommend(db.Conditions(4), **option)


@pytest.mark.parametrize("option", [{"target": 0.0}, {"tune_on": "workload"}])
@pytest.mark.parametrize("given", [{"slow": 3, "bandwidth": 1e9}, {"study": "smoke"}])
def test_the_command_that_replaces_short_runs_is_valid(given, option):
    with pytest.raises(db.ConfigError, match="asks for short runs") as raised:
        db.Conditions(4, **given, **option)
    words = shlex.split(str(raised.value).rpartition(": dsgd-bench ")[2])
    assert dispatch.parser("simulate").parse_args(words).ranks
