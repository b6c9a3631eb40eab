"""Traces of a user's own training loop, and the commands that read them."""

import json
from pathlib import Path

import pytest

import dsgd_bench as db
from tests.integration.cli.command_line import CommandRunner
from tests.support.processes.user_scripts import run_script

pytest.importorskip("torch", reason="PyTorch is an extra, and not installed here")
pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

STEPS, SLOW_RANK = 10, 1
MACHINE_WARNINGS = {"oversubscribed", "known-bugs", "numpy-kernels", "progress"}


@pytest.fixture(scope="module")
def command(tmp_path_factory):
    """Return a runner in the folder where ``traced_loops.py`` has run on two ranks."""
    folder = tmp_path_factory.mktemp("loops")
    script = Path(__file__).with_name("traced_loops.py")
    process = run_script(2, script, cwd=folder, warm=True)
    assert (folder / "killed").exists(), process.stderr
    return CommandRunner(folder)


def check_runs(command):
    results = db.load(command.folder / "runs")
    (study,) = results.report.studies
    runs = {config.algorithm: config.group.runs for config in study.configs}
    assert {name: len(rows) for name, rows in runs.items()} == {
        "allreduce": 2,
        "sgp": 1,
        "adpsgd": 1,
        "adpsgd-waitfree": 1,
        "diloco": 1,
    }
    assert {run.times.steps_per_rank for run in study.rows} == {(STEPS, STEPS)}
    assert {trace.status for trace in results.traces.values()} == {"completed"}
    assert [trial.failed for trial in study.verified if trial.failed] == []
    assert not results.verdicts
    assert {warning.kind for warning in study.warnings} <= MACHINE_WARNINGS
    loop = runs["allreduce"][0].loop
    assert loop.ranks[0].waited_for == SLOW_RANK
    assert loop.ranks[SLOW_RANK].caused == pytest.approx(loop.ranks[0].waiting)
    assert loop.loss_curve[-1][1] < loop.loss_curve[0][1]
    assert not runs["adpsgd"][0].loop.loss_curve


def check_report(command):
    report = command("report", "runs", "--verbose")
    assert report.returncode == 0, report.stderr
    text = (command.folder / "runs/report.md").read_text()
    assert "allreduce: the ranks spent" in text
    assert "waiting by rank" in text
    assert "training-loss.png" in text
    assert command("bundle", "runs", "--out", "runs.tar.gz").returncode == 0
    assert command("verify", "runs.tar.gz").returncode == 0


def check_killed_run(command):
    results = db.load(command.folder / "killed")
    (trace,) = results.traces.values()
    assert trace["steps_done"].tolist() == [STEPS, STEPS]
    assert "was killed" in results.warnings[0]
    assert command("timeline", trace.path).returncode == 0
    events = json.loads((command.folder / "timeline.json").read_text())["traceEvents"]
    assert sum(event["name"].startswith("step ") for event in events) == 2 * STEPS


def check_rejections(command):
    errors = {path.read_text() for path in command.folder.glob("error-*")}
    assert len(list(command.folder.glob("error-*"))) == 2
    assert len(errors) == 1
    assert "set trace= to a writable folder" in errors.pop()
    trace = next(command.folder.glob("runs/*/trace.h5"))
    for arguments in (["replay", trace], ["run", trace], ["compare", "runs", "runs"]):
        process = command(*arguments)
        assert process.returncode != 0
        assert "your own training loop" in process.stderr


def test_traced_loops(command):
    """One test, so that parallel test processes do not each launch the ranks."""
    check_runs(command)
    check_report(command)
    check_killed_run(command)
    check_rejections(command)
