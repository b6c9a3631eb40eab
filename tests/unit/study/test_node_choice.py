"""One worker per node in a simulated sweep: the probes' choice, and the report."""

import csv

import pytest

import dsgd_bench as db
from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.cli import dispatch
from dsgd_bench.report import read_report
from dsgd_bench.study.stacked import seeds as stacked_seeds
from dsgd_bench.tools.history.regression_report import RunComparison
from dsgd_bench.tools.history.run_set import read_runs
from dsgd_bench.trace import open_trace, trials

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_figures")]

SHORT = {
    "study.ranks": 4,
    "network.preset": "ethernet-10",
    "network.ranks_per_node": 2,
    "measure.target.loss": 1.9,
    "study.budget.samples": 240,
}

FLAT = {"study.ranks_per_worker": 1}

PROBED = SHORT | {
    "study.ranks": 8,
    "network.ranks_per_node": 4,
    "network.model": "ports",
    "problem.kind": "diluted-digits",
    "compute.parameters": 25_600_000,
    "compute.seconds": 0.087,
    "forms.probe": True,
    "forms.accumulation": [1],
    "axes.algorithms": ["dasgd"],
}


def simulate(results, changes):
    db.simulate(db.read_study("sweep", changes), results=results, progress=False)
    return results / "sweep"


def list_group_sizes(folder, kind, marker):
    found = [x for x in trials.find(folder) if getattr(x, marker).exists()]
    stored = map(trials.read_trial, found)
    return sorted(x.ranks_per_worker for x in stored if x.algorithm.kind == kind)


@pytest.fixture(scope="module")
def folders(tmp_path_factory):
    """Return the results of a sweep without the grouped forms, and with them."""
    changes = SHORT | {"axes.algorithms": ["adpsgd"], "forms.accumulation": [1, 2]}
    changes["axes.slowdowns"] = ["none", "delays", "1Gbit"]
    return [
        simulate(tmp_path_factory.mktemp("results"), each)
        for each in (changes | FLAT, changes)
    ]


def test_the_grouped_forms_rename_and_move_nothing(folders):
    lines, headers = [], []
    for folder in folders:
        assert dispatch.main(["report", str(folder)]) == 0
        status = read_report(folder).status()
        lines.append({line for line in status.fom_lines() if "[" in line})
        with (folder / "summary.csv").open(encoding="utf-8") as file:
            headers.append(next(csv.reader(file)))
    assert lines[0] < lines[1]
    assert all("ranks_per_worker=2" in line for line in lines[1] - lines[0])
    assert headers[1] == headers[0]


def test_the_answer_names_the_form_and_a_comparison_pairs_equal_forms(folders):
    report = read_report(folders[1])
    assert "AD-PSGD (one worker per node)" in report.brief(columns=120)
    assert not any(trial.failed for trial in report.studies[0].verified)
    changes = RunComparison.of(*map(read_runs, folders)).changes
    assert {change.ratio.value for change in changes} == {1.0}
    assert {change.after.first.trial.ranks_per_worker for change in changes} == {1}


def test_a_grouped_row_has_simulated_seeds_with_its_staleness(folders):
    traces = [open_trace(folder.trace) for folder in trials.find(folders[1])]
    grouped = [trace for trace in traces if trace.trial.cell.is_per_node]
    (trace,) = (x for x in grouped if x.trial.slowdown.kind == "heavy-tailed")
    run = summarize(trace)
    assert stacked_seeds.find_obstacle(trace.trial) == ""
    simulated = stacked_seeds.build_trial(trace.trial, run)
    record = stacked_seeds.simulate_seeds(simulated, [1, 2, 3])
    assert (len(record.epochs), simulated.mpi_ranks) == (3, 4)
    assert record.staleness == pytest.approx(run.staleness.mean, rel=0.3)


def test_probes_omit_a_clear_loser_until_its_group_size_is_written(tmp_path):
    changes = PROBED | {"axes.slowdowns": ["none"]}
    folder = simulate(tmp_path, changes)
    assert list_group_sizes(folder, "dasgd", "ready") == [4]
    assert list_group_sizes(folder, "dasgd", "omitted") == [1]
    study = read_report(folder).studies[0]
    assert "omitted-forms" in [warning.kind for warning in study.warnings]
    assert not study.missing

    simulate(tmp_path, changes | FLAT)
    assert list_group_sizes(folder, "dasgd", "ready") == [1, 4]


def test_both_forms_train_under_random_delays(tmp_path):
    folder = simulate(tmp_path, PROBED | {"axes.slowdowns": ["delays"]})
    assert list_group_sizes(folder, "dasgd", "ready") == [1, 4]


def test_a_written_group_size_is_named_in_every_row(tmp_path):
    changes = {"axes.algorithms": ["sgp"], "axes.slowdowns": ["delays"]}
    changes |= {"network.ranks_per_node": 4, "study.ranks_per_worker": "node"}
    report = read_report(folder := simulate(tmp_path, SHORT | changes))
    answer = " ".join(report.brief().split())
    for name in "all-reduce", "SGP":
        assert f"{name} (groups of 4)" in answer
    assert "single-worker" in [warning.kind for warning in report.studies[0].warnings]
    runs = read_runs(folder)
    assert "sgp, groups of 4" in RunComparison.of(runs, runs).terminal(columns=200)


def test_the_answer_says_that_unequal_nodes_have_no_groups(tmp_path):
    changes = {"study.ranks": 3, "axes.algorithms": ["sgp"], "axes.slowdowns": ["none"]}
    study = read_report(simulate(tmp_path, SHORT | changes)).studies[0]
    assert "unequal-nodes" in [warning.kind for warning in study.warnings]
