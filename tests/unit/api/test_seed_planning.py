"""The choice of the trials whose seeds are simulated, and of the time to do so."""

import time
from itertools import product

import pytest
from msgspec import structs

import dsgd_bench as db
from dsgd_bench.api import simulated_seeds
from dsgd_bench.config.identity import trial_id
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.report import read_report
from dsgd_bench.spec.trial import AlgorithmSpec, ShardsSpec
from dsgd_bench.study.ranks import stopping
from dsgd_bench.study.stacked import seeds as stacked_seeds
from dsgd_bench.trace import seed_record

CHANGES = (
    *("study.ranks=[2,3]", "algorithm.kind=allreduce,dasgd", "forms.accumulation=[1]"),
    *("slowdown={kind='constant',ranks=[0],factor=4}", "network.preset=ethernet-10"),
    *("measure.target.loss=2.0", "study.budget.samples=96"),
)


@pytest.fixture(scope="module")
def finished(tmp_path_factory):
    study, results = db.read_study("sweep", CHANGES), tmp_path_factory.mktemp("results")
    db.simulate(study, results=results, progress=False)
    return study, results / "sweep"


@pytest.fixture
def simulate(finished, monkeypatch):
    """Return a function that stores three seeds, and returns the records by trial."""
    study, folder = finished
    monkeypatch.setenv(simulated_seeds.SEEDS_VARIABLE, "3")
    monkeypatch.setattr(
        stacked_seeds,
        "simulate_seeds",
        lambda _trial, seeds, _deadline: seed_record.SeedRecord((0.1,) * len(seeds)),
    )
    for path in folder.glob("*/seeds.json"):
        path.unlink()

    def simulate():
        simulated_seeds.simulate_after_study(study, folder, silent=True)
        return {
            (trial.algorithm.kind, trial.ranks): record
            for trial in study.trials
            if (record := seed_record.read(TrialFolder(folder / trial_id(trial))))
        }

    return simulate


def test_each_line_of_the_answer_is_simulated_and_only_once(simulate, monkeypatch):
    records = simulate()
    assert records.keys() == set(product(("allreduce", "dasgd"), (2, 3)))
    assert [len(record.epochs) for record in records.values()] == [3] * 4
    assert records["dasgd", 3].throughput_error > 0
    monkeypatch.delattr(stacked_seeds, "build_trial")
    assert simulate() == records


@pytest.mark.parametrize("limit", ["command", "job"])
def test_seeds_beyond_the_time_limit_are_deferred(limit, simulate, monkeypatch):
    with monkeypatch.context() as patch:
        seconds = simulated_seeds.MAX_SECONDS if limit == "command" else 20.0
        patch.setattr(stacked_seeds, "estimate_seconds", lambda *_: seconds)
        if limit == "job":
            end = time.time() + simulated_seeds.REPORT_SECONDS + 30.0
            patch.setattr(stopping, "job_end_time", lambda: end)
        assert set(simulate().values()) == {simulated_seeds.DEFERRED}
    assert [len(record.epochs) for record in simulate().values()] == [3] * 4


def test_a_request_replaces_too_few_seeds_by_the_usual_number(simulate, finished):
    simulate()
    (answer,) = read_report(finished[1]).studies
    assert {verdict.result.remedy for verdict in answer.verdicts} == {"estimate"}
    simulated_seeds.simulate_missing(answer, silent=True, is_requested=True)
    assert {len(x.epochs) for x in simulate().values()} == {simulated_seeds.SEEDS}


def test_skewed_shards_and_outer_steps_take_no_shortcut(finished):
    study, folder = finished
    run = read_report(folder).studies[0].rows[0]
    (trial,) = (x for x in study.trials if trial_id(x) == run.trial.id)
    problem = structs.replace(trial.problem, shards=ShardsSpec(by="dirichlet"))
    assert stacked_seeds.build_trial(trial, run).ranks == 1
    skewed = stacked_seeds.build_trial(structs.replace(trial, problem=problem), run)
    assert (skewed.ranks, skewed.problem.shards) == (trial.ranks, problem.shards)
    diloco = structs.replace(trial, algorithm=AlgorithmSpec("diloco"))
    assert "outer steps" in stacked_seeds.find_obstacle(diloco)


@pytest.mark.slow
@pytest.mark.ci
def test_all_node_counts_get_seeds_but_the_smaller_wait_if_time_is_short(
    simulate, tmp_path, monkeypatch
):
    stragglers = "slowdown={kind='constant',ranks=[0],factor=[1.01,1.02]}"
    rows = "algorithm.kind=allreduce,sgp"
    study = db.read_study("sweep", ["study.nodes=2,3", rows, stragglers, *CHANGES[-3:]])
    monkeypatch.setattr(simulated_seeds.crossover, "list_size_scans", lambda _: [])
    monkeypatch.setattr(
        stacked_seeds, "estimate_seconds", lambda x, _: 1e6 if x.ranks == 2 else 1.0
    )
    db.simulate(study, results=tmp_path, progress=False)

    def list_deferred():
        runs = read_report(tmp_path / "sweep").studies[0].rows
        records = [(x.trial.ranks, x.seed_record) for x in runs if x.seed_record]
        assert {ranks for ranks, _ in records} == {2, 3}
        return {ranks for ranks, record in records if record.is_deferred}

    assert list_deferred() == {2}
    monkeypatch.setattr(stacked_seeds, "estimate_seconds", lambda *_: 1.0)
    simulated_seeds.simulate_after_study(study, tmp_path / "sweep", silent=True)
    assert not list_deferred()
