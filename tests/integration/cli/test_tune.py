"""The ``tune`` command and the ``--tune`` option, with real processes."""

import signal
from pathlib import Path

import pytest

from dsgd_bench.cli import exit_codes
from dsgd_bench.config import read_study
from dsgd_bench.trace.reader import open_trace
from tests.integration.cli.command_line import CommandRunner, wait_until
from tests.support.paths import ROOT
from tests.support.processes import process_table
from tests.support.studies.tuning_studies import STUDY_TEXT, write_plugin

pytestmark = pytest.mark.slow

MACHINE = ROOT / "jobs" / "workstation.toml"
ONE = ("--set", "algorithm.kind=allreduce")


@pytest.fixture
def study(dsgd_bench: CommandRunner, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_STATE_HOME", str(dsgd_bench.folder / "state"))
    return dsgd_bench.study(text=STUDY_TEXT)


def assert_ran_tuned(folder: Path) -> None:
    """Check that the only trace has the settings and the record of the tuned file."""
    (path,) = folder.glob("results/tiny-tuned/*/trace.h5")
    (expected,) = read_study(folder / "results" / "tiny-tuned.toml").trials
    trial = open_trace(path).trial
    assert trial.tuning == expected.tuning is not None
    assert trial.optimizer.lr == trial.tuning.chosen["optimizer.lr"] != 0.1


@pytest.mark.parametrize("command", ["run", "simulate"])
def test_tune_option_runs_the_tuned_study(
    dsgd_bench: CommandRunner, study: Path, command: str
) -> None:
    process = dsgd_bench(command, study, "--tune", *ONE)
    assert process.returncode == 0, process.stdout + process.stderr
    assert "tuned study: results/tiny-tuned.toml" in process.stdout
    assert_ran_tuned(dsgd_bench.folder)


@pytest.mark.exhaustive
def test_submitted_job_keeps_the_record(dsgd_bench: CommandRunner, study: Path) -> None:
    process = dsgd_bench("submit", study, "--machine", MACHINE, "--tune", *ONE)
    assert process.returncode == 0, process.stderr
    (job,) = dsgd_bench.folder.glob("results/tiny-tuned/jobs/0001-*")
    wait_until((job / "ended.txt").exists)
    assert (job / "ended.txt").read_text() == "completed", (job / "job.log").read_text()
    assert_ran_tuned(dsgd_bench.folder)


@pytest.mark.parametrize("argv", [("simulate",), ("submit", "--machine", MACHINE)])
def test_dry_run_says_that_it_does_not_tune(
    dsgd_bench: CommandRunner, study: Path, argv: tuple[object, ...]
) -> None:
    process = dsgd_bench(*argv, study, "--tune", "--dry-run")
    assert process.returncode == 0, process.stderr
    assert "a preview does not tune" in process.stdout + process.stderr
    assert not (dsgd_bench.folder / "results" / "search-logs").exists()


@pytest.mark.parametrize(
    ("command", "change"),
    [
        ("run", "network.preset=ethernet-10"),
        ("simulate", "compute={mode='measured',seconds=0.0}"),
    ],
)
def test_study_that_cannot_run_is_rejected_before_the_search(
    dsgd_bench: CommandRunner, study: Path, command: str, change: str
) -> None:
    process = dsgd_bench(command, study, "--tune", "--set", change)
    assert process.returncode == exit_codes.USAGE_ERROR
    assert len(process.stderr.splitlines()) == 1
    assert not (dsgd_bench.folder / "results").exists()


def test_unreachable_target_has_its_exit_status(
    dsgd_bench: CommandRunner, study: Path
) -> None:
    process = dsgd_bench("tune", study, *ONE, "--set", "measure.target.loss=-1")
    assert process.returncode == exit_codes.TARGET_MISSED
    assert "warning: allreduce misses the target with all 4 settings" in process.stdout


def test_failing_plugin_does_not_cost_the_other_results(
    dsgd_bench: CommandRunner, study: Path
) -> None:
    plugin = write_plugin(dsgd_bench.folder, statement="raise RuntimeError('broken')")
    kinds = f"algorithm.kind=['allreduce', '{plugin}']"
    process = dsgd_bench("tune", study, "-j", 2, "--set", kinds, "--out", "out.toml")
    assert process.returncode == exit_codes.FAILED
    assert "is left untuned: RuntimeError: broken" in process.stdout
    assert "Traceback" not in process.stderr
    trials = read_study(dsgd_bench.folder / "out.toml").trials
    assert [trial.algorithm.kind for trial in trials if trial.tuning] == ["allreduce"]


@pytest.mark.exhaustive
def test_search_on_mpi(dsgd_bench: CommandRunner, study: Path) -> None:
    process = dsgd_bench("tune", study, *ONE, "--set", "tune.backend=mpi")
    assert process.returncode == 0, process.stdout + process.stderr
    (trial,) = read_study(dsgd_bench.folder / "results" / "tiny-tuned.toml").trials
    assert (trial.tuning.backend, trial.tuning.trials) == ("mpi", 4)
    assert trial.tuning.tuned_seconds is not None
    assert list(dsgd_bench.folder.rglob("*.h5")) == []


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL], ids=["INT", "KILL"])
def test_killed_search_leaves_no_process_and_resumes(
    dsgd_bench: CommandRunner, study: Path, number: int
) -> None:
    folder = dsgd_bench.folder
    # All runs but the first wait for the file, so the search cannot end too soon.
    wait = (
        "while worker.fabric.rank == 0 and len(STARTS) > 2 and not "
        f"os.path.exists('{folder}/go'): time.sleep(0.05)"
    )
    path = Path(write_plugin(folder, statement=wait).rpartition(":")[0])
    text = path.read_text().replace("    g = ", "    STARTS.append(0)\n    g = ")
    path.write_text(f"import os, time\nSTARTS = []\n{text}")
    argv = ["tune", study, "--set", f"algorithm.kind=['dpsgd', '{path}:mine']"]
    process = dsgd_bench.start(*argv, "-j", 2)
    try:
        logs = folder / "results" / "search-logs"
        wait_until(
            lambda: sum(p.stat().st_size > 0 for p in logs.glob("*/*.jsonl")) == 2
        )
        helpers = process_table.children(process.pid)
        process.send_signal(number)
        _, errors = process.communicate(timeout=120)
    finally:
        process.kill()
    assert len(helpers) >= 2
    wait_until(lambda: not any(map(process_table.read, helpers)))
    assert "Traceback" not in errors
    if number == signal.SIGINT:
        assert process.returncode == exit_codes.INTERRUPTED
        assert "finished trials are kept" in errors
        return
    kept = {log: log.read_bytes() for log in logs.glob("*/*.jsonl")}
    (folder / "go").touch()
    argv += ["-j", 1]
    assert dsgd_bench(*argv, "--out", "resumed.toml").returncode == 0
    assert dsgd_bench(*argv, "--out", "fresh.toml", "--results", "new").returncode == 0
    assert (folder / "resumed.toml").read_text() == (folder / "fresh.toml").read_text()
    for log, content in kept.items():
        assert log.read_bytes().startswith(content)
        assert (
            log.read_bytes()
            == (folder / "new" / log.relative_to(logs.parent)).read_bytes()
        )
