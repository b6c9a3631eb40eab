"""Names of the applied settings and of the omitted requests in an answer."""

import csv
import json
from pathlib import Path

import pytest

from dsgd_bench.cli import dispatch
from dsgd_bench.report.figures.registry import plan_figures
from dsgd_bench.report.report import read_report

pytestmark = pytest.mark.slow

STUDY = """\
study = { ranks = 2, budget = { steps = 4 } }
problem = { kind = "softmax", data = "digits" }
measure = { target = { loss = 2.29 } }
compute = { mode = "emulated", seconds = 0.004 }
algorithm = { kind = "allreduce" }
"""
FOLDER = Path("results/study")


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch, no_figures):
    monkeypatch.chdir(tmp_path)


def simulate(*options, conditions=None):
    tables = [
        f'[conditions."{name}"]\ncompute.seconds = {seconds}\n'
        for name, seconds in (conditions or {}).items()
    ]
    Path("study.toml").write_text(STUDY + "".join(tables))
    assert dispatch.main(["simulate", "study.toml", "-j1", *options]) in (0, 4)
    return json.loads((FOLDER / "summary.json").read_text())["studies"][0]


def find_warnings(summary, kind):
    return [each["text"] for each in summary["warnings"] if each["kind"] == kind]


def test_the_plan_the_answer_and_the_summary_say_what_was_left_out(capsys):
    options = "--algorithms=powersgd", "--slowdowns=1Gbit"
    (text,) = find_warnings(simulate(*options), "left-out")
    assert text.startswith("Requested, but left out: powersgd (")
    capsys.readouterr()
    for command in ["plan", "study.toml", *options], ["report", str(FOLDER)]:
        dispatch.main(command)
        assert "left out: powersgd" in " ".join(capsys.readouterr().out.split())
    assert not find_warnings(simulate("--slowdowns=1Gbit"), "left-out")


def test_a_written_rate_above_the_networks_gets_a_warning():
    summary = simulate("--set=slowdown.links.bandwidth=1G,40G")
    (text,) = find_warnings(summary, "unreached-rate")
    assert "did not reach 40 Gbit/s, because the network has only about 10 G" in text


def test_conditions_have_their_latest_names_and_their_own_figures():
    simulate(conditions={"a b": 0.02, "a_b": 0.01, "<b>|": 0.03})
    latest = {"a b": 0.01, "a_b": 0.02, "<i>|": 0.03}
    simulate(conditions=latest)
    with (FOLDER / "summary.csv").open() as file:
        steps = {x["condition"]: x["time_per_step [s]"] for x in csv.DictReader(file)}
    assert {name: round(float(x), 2) for name, x in steps.items()} == latest | {
        "no slowdown": 0
    }
    assert "<i>" not in (FOLDER / "report.md").read_text()
    plans = list(plan_figures(read_report(FOLDER).studies, Path()))
    assert len({plan.path for plan in plans}) == len(plans)
    assert sum("a_b" in plan.path.name for plan in plans) >= 2


def test_mean_delays_name_their_columns():
    summary = simulate("--slowdowns=delays:20%,delays:100%")
    assert {point["condition"] for point in summary["points"]} == {
        "random delays (mean 20 %)",
        "random delays (mean 100 %)",
    }


def test_a_sweep_of_optimizers_names_its_rows_by_them():
    written = "optimizer.lr=0.02", "study.reference_ranks=2", "tune.pilot=true"
    changes = *written, "tune.reuse=sweep-2", "optimizer.kind=sgd,adam"
    summary = simulate(*(f"--set={change}" for change in changes))
    assert {point["algorithm"] for point in summary["points"]} == {
        "allreduce, sgd",
        "allreduce, adam",
    }
