"""The ``papers`` command."""

import csv
from pathlib import Path

import pytest
from msgspec import structs

from dsgd_bench import cli, problems
from dsgd_bench.analysis.claims.catalog import read_catalog
from dsgd_bench.cli import dispatch
from dsgd_bench.config import shipped
from dsgd_bench.tools.papers import experiments
from dsgd_bench.tools.tuning.study_tuning import TuningSetup
from tests.integration.compat.released_data import unpack
from tests.integration.compat.released_names import csv_rows

pytestmark = pytest.mark.slow

POINT_COLUMNS = ["paper", "panel", "line", "x", "y", "low", "high", "accuracy"]


def test_quick_run_writes_its_files_and_is_not_repeated(command, capsys):
    arguments = "papers", "DASGD", "--quick", "-j", "1"
    assert dispatch.main(list(arguments)) == 0
    output = capsys.readouterr().out
    assert "quick test: reproduced" in output
    assert output.count("here: ") == 11
    folder = Path("results/paper-claims-quick")
    table = (folder / "claims.csv").read_text()
    verdicts = [row["verdict"] for row in csv.DictReader(table.splitlines())]
    assert verdicts == ["reproduced"] * 11
    assert (folder / "paper-dasgd.png").stat().st_size
    points = csv_rows(folder / "points.csv")
    assert list(points[0])[:8] == POINT_COLUMNS
    panels = {row["panel"] for row in points}
    assert panels == {panel.title for panel in read_catalog().papers["dasgd"].panels}
    for name in "claims.csv", "training.csv":
        released = csv_rows(unpack("32a2772e", Path("released")) / name)
        header = (folder / name).read_text().splitlines()[0].split(",")
        assert released[0].keys() <= set(header)
    runs = list(folder.rglob("trace.h5"))
    written = [path.stat().st_mtime_ns for path in runs]
    assert command(*arguments)[0] == 0
    assert [path.stat().st_mtime_ns for path in runs] == written
    assert (folder / "claims.csv").read_text() == table


def test_missing_data_is_reported_before_anything_runs(command, monkeypatch):
    monkeypatch.setattr("dsgd_bench.problems.catalog.SYSTEM_FOLDER", Path("absent"))
    status, output = command("papers")
    assert status == cli.USAGE_ERROR
    assert "data fetch fashion-mnist" in output
    assert "--quick" in output
    assert not Path("results").exists()


def test_every_study_of_the_full_test_passes_the_check_of_its_data(monkeypatch):
    make_for = problems.make_for

    def with_built_in_data(trial):
        settings = trial.problem.settings
        if settings.get("data") == "fashion-mnist":
            settings = settings | {"data": "digits"}
        problem = structs.replace(trial.problem, settings=settings)
        return make_for(structs.replace(trial, problem=problem))

    monkeypatch.setattr(problems, "make_for", with_built_in_data)
    monkeypatch.setattr(experiments, "_simulate", lambda plan, _: [plan.simulated.name])
    monkeypatch.setattr(experiments.convergence_runs, "observe", lambda *_, **__: [])
    catalog = read_catalog()
    papers, setup = list(catalog.papers.values()), TuningSetup(Path("unused"))
    assert experiments.observe(papers, setup, quick=False) == list(catalog.studies)


def test_unknown_paper_is_rejected(command):
    status, output = command("papers", "diloco")
    assert status == cli.USAGE_ERROR
    assert "choose from adpsgd, dasgd, sgp, odsgd" in output


SMALL_RECIPE = """
study = { ranks = 16, ranks_per_worker = 2, budget = { epochs = 4 } }
problem = { kind = "softmax", data = "generated", samples = 2048, batch = 128 }
optimizer = { lr = 0.1 }
algorithm = { kind = ["allreduce-bucketed", "sgp"] }
compute = { mode = "emulated", seconds = 0.01 }
measure = { sample = 0, snapshots = 3 }
"""


def test_measured_runs_are_judged_only_with_the_recipes_setup(command, monkeypatch):
    """A small study takes the place of ResNet-50, and `mine` is a user's copy of it."""
    for name in ("small.toml", "mine.toml"):
        Path(name).write_text(SMALL_RECIPE)
    studies = shipped.studies() | {"resnet50-imagenet": Path("small.toml")}
    monkeypatch.setattr(shipped, "studies", lambda: studies)
    monkeypatch.setattr("dsgd_bench.analysis.claims.verdicts.MIN_STEPS", 4)
    assert command("simulate", "mine.toml", "-j", "1")[0] == 0
    judge = "papers", "sgp", "--measured", "results/mine"

    status, output = command(*judge)
    assert status == cli.USAGE_ERROR
    assert "2,048 training samples, not 1,281,167" in output

    monkeypatch.setitem(read_catalog().recipes, "resnet50-imagenet", 2048)
    status, output = command(*judge)
    assert status == cli.USAGE_ERROR
    assert "409 validation samples, not 50,000" in output

    monkeypatch.setitem(read_catalog().validation_sets, "resnet50-imagenet", 2048 // 5)
    other_rate = "--set", "optimizer.lr=0.2", "--set", "algorithm.kind=sgp"
    assert command("simulate", "mine.toml", "-j", "1", *other_rate)[0] == 0
    status, output = command(*judge)
    assert status == 0, output
    assert "optimizer.lr is 0.2, not 0.1" in output
    rows = csv_rows(Path("results/paper-claims-measured/claims.csv"))
    (tested,) = (row for row in rows if row["here"])
    assert "8 workers" in tested["claim"]
    assert tested["verdict"] in ("reproduced", "partly", "not reproduced")
    rows.remove(tested)
    assert {row["verdict"] for row in rows} == {"not tested", "not judged"}

    slower = "--set", "compute.seconds=0.02", "--set", "algorithm.kind=sgp"
    assert command("simulate", "mine.toml", "-j", "1", *slower)[0] == 0
    status, output = command(*judge)
    assert status == cli.USAGE_ERROR
    assert "2 configurations of sgp have 8 workers" in output


def test_a_paper_without_a_recipe_cannot_be_measured(command):
    status, output = command("papers", "odsgd", "--measured", "results")
    assert status == cli.USAGE_ERROR
    assert "no recipe has the set-up of OD-SGD" in output
