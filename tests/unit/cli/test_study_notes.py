"""The study that the command line names, and the notes on it."""

from pathlib import Path

import pytest

from dsgd_bench.cli import dispatch
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment
from dsgd_bench.spec.machine import Machine
from tests.support.studies.command_requests import (
    resolve_command,
)
from tests.support.studies.small_study import small_study

RARE_FAILURES = """\
study = { ranks = 2, budget = { seconds = 1 } }
problem = { kind = "quadratic" }
algorithm = { kind = "allreduce" }
compute = { mode = "emulated", seconds = 0.1 }
failures = { events = ["60,1,down"], stall_seconds = 0.1 }
"""


def test_applies_overrides_and_then_selects_rank_counts(tmp_path):
    path = tmp_path / "tiny.toml"
    path.write_text(small_study())
    argv = ["run", str(path), "--set", "study.ranks=[2, 3]", "--ranks", "3"]
    resolution = resolve_command(*argv)
    assert {trial.ranks for trial in resolution.study.trials} == {3}
    assert resolution.site.machine == Machine()


@pytest.mark.parametrize("command", ["plan", "run", "simulate", "submit"])
def test_every_command_warns_of_useless_failures_once_before_any_trial(
    command, tmp_path, monkeypatch, capsys
):
    def stop(*_, **__):
        raise ConfigError("the trials would start now")

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("dsgd_bench.study.reuse.adoption.adopt", stop)
    for name in environment.THREAD_VARIABLES:  # commands set them
        monkeypatch.setenv(name, "1")
    Path("rare.toml").write_text(RARE_FAILURES)
    machine = ["--machine", "workstation"] * (command == "submit")
    dispatch.main([command, "rare.toml", *machine])
    assert "".join(capsys.readouterr()).count("no worker fails within") == 1
