"""The simulation and storage of the seeds for a sweep's speedups."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec import structs

import dsgd_bench as db
from dsgd_bench.api import simulated_seeds
from dsgd_bench.cli import dispatch
from dsgd_bench.host.parallel import LIMIT_VARIABLE
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.report import read_report
from dsgd_bench.study.stacked import seeds as stacked_seeds
from dsgd_bench.trace import seed_record
from dsgd_bench.trace.reader import Trace
from tests.integration.compat.seed_records import CHANGES

pytestmark = pytest.mark.slow

FOLDER = Path("results/sweep")
COMMAND = "simulate", "sweep", "-j1", *(f"--set={change}" for change in CHANGES)

WITH_TWO_PROCESSES = f"""
import os
import dsgd_bench as db
from dsgd_bench.host import parallel

parallel.count_cores = lambda: 2
os.register_at_fork(after_in_parent=lambda: print("forked", flush=True))
db.simulate(db.read_study("sweep", {CHANGES}), results="forked", jobs=2, progress=False)
"""


@pytest.fixture(scope="module")
def finished(tmp_path_factory):
    """Return a results folder whose seeds have not been simulated."""
    results = tmp_path_factory.mktemp("results")
    db.simulate(db.read_study("sweep", CHANGES), results=results, progress=False)
    assert not list(results.glob("*/*/seeds.json"))
    return results


@pytest.fixture(autouse=True)
def _in_copy(finished, tmp_path, monkeypatch, no_figures):
    monkeypatch.chdir(tmp_path)
    shutil.copytree(finished, "results")
    monkeypatch.setenv(simulated_seeds.SEEDS_VARIABLE, "6")


def read_winner():
    (study,) = json.loads((FOLDER / "summary.json").read_text())["studies"]
    return study["winners"][-1]


def test_a_command_stores_the_seeds_and_reading_simulates_nothing(monkeypatch):
    assert dispatch.main(COMMAND) == 0
    winner = read_winner()
    assert winner["estimate_seeds"] == 6
    low, high = winner["estimated_speedup_interval"]
    assert 1 < low < high
    assert winner["estimated_speedup"] == pytest.approx(winner["speedup"], rel=0.4)

    monkeypatch.delattr(stacked_seeds, "build_trial")
    assert dispatch.main(COMMAND) == 0
    assert dispatch.main(["report", str(FOLDER), "--estimate"]) == 0
    assert read_winner() == winner
    assert dispatch.main(["bundle", str(FOLDER), "--out=bundle.tar.gz"]) == 0
    from dsgd_bench.tools.bundles.bundle import check_bundle

    checked = check_bundle(Path("bundle.tar.gz"))
    assert not checked.differences
    speedup = checked.report.studies[0].verdicts[-1].estimate.speedup
    assert speedup == pytest.approx(winner["estimated_speedup"])


@pytest.mark.parametrize("predicted", [1e6, 0.0], ids=["predicted", "cut-off"])
def test_a_long_simulation_is_left_to_the_printed_command(
    predicted, monkeypatch, capsys
):
    monkeypatch.setattr(simulated_seeds, "MAX_SECONDS", 0.0)
    monkeypatch.setattr(stacked_seeds, "estimate_seconds", lambda *_: predicted)
    assert dispatch.main(COMMAND) == 0
    assert read_winner()["estimate_withheld"]
    words = capsys.readouterr().err.partition("job: dsgd-bench ")[2].split()
    assert dispatch.main(words) == 0
    assert read_winner()["estimated_speedup"] > 1


def test_deferred_seeds_are_simulated_once(monkeypatch):
    with monkeypatch.context() as in_job:
        in_job.setattr(simulated_seeds, "MAX_SECONDS", 0.0)
        assert dispatch.main(COMMAND) == 0
    for is_due in True, False:
        (study,) = read_report(FOLDER).studies
        assert simulated_seeds.simulate_deferred(study.selected) == is_due
    assert study.verdicts[-1].estimate.speedup > 1


def test_the_api_simulates_the_seeds_and_replaces_a_damaged_record():
    for folder in FOLDER.glob("*/READY"):
        TrialFolder(folder.parent).seeds.write_text('{"epochs": [0]')
    assert read_report(FOLDER).studies[0].verdicts[-1].estimate is None
    db.simulate(db.read_study("sweep", CHANGES), progress=False)
    assert read_report(FOLDER).studies[0].verdicts[-1].estimate.seeds == 6


def test_a_command_reads_each_trace_once(monkeypatch):
    paths, read = [], Trace.__init__

    def read_and_count(trace, path):
        paths.append(path)
        read(trace, path)

    monkeypatch.setattr(Trace, "__init__", read_and_count)
    assert dispatch.main(COMMAND) == 0
    assert read_winner()["estimate_seeds"] == 6
    assert sorted(paths) == sorted(FOLDER.glob("*/trace.h5"))


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux forks")
def test_forked_processes_store_the_same_seeds():
    shutil.copytree("results", "forked")
    assert dispatch.main(COMMAND) == 0
    process = subprocess.run(
        [sys.executable, "-c", WITH_TWO_PROCESSES],
        env=os.environ | {LIMIT_VARIABLE: "2"},
        capture_output=True,
        text=True,
        timeout=120,
        check=True,
    )
    assert process.stdout == "forked\n"
    records = sorted(FOLDER.glob("*/seeds.json"))
    assert len(records) > 1
    for path in records:
        assert Path("forked", *path.parts[1:]).read_bytes() == path.read_bytes()


def test_a_newer_record_is_named_and_kept():
    folders = [TrialFolder(ready.parent) for ready in FOLDER.glob("*/READY")]
    for folder in folders:
        seed_record.write(folder, seed_record.SeedRecord(dsgd_format=99))
    assert dispatch.main(COMMAND) == 0
    assert "update dsgd-bench" in read_winner()["estimate_withheld"]
    assert all("99" in folder.seeds.read_text() for folder in folders)


def test_a_pytorch_model_is_not_simulated():
    trial = db.read_study("sweep", CHANGES).trials[0]
    assert not stacked_seeds.find_obstacle(trial)
    problem = structs.replace(trial.problem, kind="torch")
    assert stacked_seeds.find_obstacle(structs.replace(trial, problem=problem))
