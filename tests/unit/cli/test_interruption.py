"""Advice after a study was interrupted with Ctrl-C."""

import signal

import pytest

from dsgd_bench.cli.exit_codes import INTERRUPTED
from dsgd_bench.io.trial_folder import READY


@pytest.mark.parametrize("has_results", [False, True])
def test_an_interrupted_study_names_the_next_steps(has_results, command, monkeypatch):
    def interrupt(study, machine, results, *_):
        trial = results / study.name / "0123456789ab"
        trial.mkdir(parents=True)
        if has_results:
            (trial / READY).touch()
        raise KeyboardInterrupt

    monkeypatch.setattr("dsgd_bench.study.runner.run_study", interrupt)
    monkeypatch.setattr(signal, "signal", lambda *_: None)  # keep pytest's Ctrl-C
    status, errors = command("simulate", "smoke", "--results", "my runs")
    assert status == INTERRUPTED
    assert "to resume, run the same command again" in errors
    assert ("dsgd-bench report 'my runs/smoke'" in errors) == has_results
