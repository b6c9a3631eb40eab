"""The control in the shipped studies: their workloads must need communication."""

import tomllib
from math import inf

import pytest

import dsgd_bench as db
from dsgd_bench import problems
from dsgd_bench.analysis import labels
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.config.shipped import PLUGIN_TEMPLATES, studies
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import PROBLEMS

PAPER_REPRODUCTIONS = {"adpsgd-paper", "adpsgd-slow-link", "straggler"}
"""The studies with a target that reproduce an experiment of a paper."""


def tables_of(name):
    return tomllib.loads(studies()[name].read_text())


def kinds_of(tables):
    entries = tables["algorithm"]
    kinds = [e["kind"] for e in (entries if isinstance(entries, list) else [entries])]
    return {k for kind in kinds for k in (kind if isinstance(kind, list) else [kind])}


@pytest.mark.parametrize("name", studies())
def test_a_study_that_ranks_has_the_control_or_reproduces_a_paper(name):
    tables = tables_of(name)
    measure, kinds = tables.get("measure", {}), kinds_of(tables)
    paper = name in PAPER_REPRODUCTIONS
    assert (measure.get("final_average") == "free") == paper
    if "target" in measure and len(kinds) > 1 and not paper:
        assert "independent" in kinds


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "steps", "rates", "ratio"),
    [("smoke", 300, [0.6, 0.8, 1.0], 1.7), ("papers", 180, [0.2, 0.3, 0.4], 3)],
)
def test_the_tuned_control_is_far_behind_allreduce(name, steps, rates, ratio, tmp_path):
    tables = tables_of(name)
    del tables["slowdown"]
    tables["study"]["budget"] = {"steps": steps}
    tables["measure"] |= {"snapshots": 30, "stop_at_target": True}
    tables["algorithm"] = [
        {"kind": "allreduce"},
        {"kind": "independent", "optimizer": {"lr": rates}},
    ]
    found = db.simulate(
        tables, profile="infiniband-100", results=tmp_path, progress=False
    )
    reference, *controls = (
        line.group.first.target.seconds or inf
        for line in found.report.studies[0].configs
    )
    assert ratio * reference <= min(controls) < inf


@pytest.mark.parametrize("name", ["rivals", "slow-links", "leaderboard"])
def test_studies_share_the_workload_whose_control_is_tested(name):
    tested, tables = tables_of("papers"), tables_of(name)
    for table in ("problem", "optimizer"):
        assert tables[table] == tested[table]
    assert tables["measure"]["target"] == tested["measure"]["target"]
    assert tables["study"]["ranks"] == tested["study"]["ranks"]


@pytest.mark.parametrize(
    ("shared", "control", "named"),
    [(0.7, 0.3, False), ([0.5, 0.7], 0.3, True), (0.7, [0.3, 0.7], True)],
)
def test_the_learning_rate_of_the_control_alone_renames_nothing(shared, control, named):
    tables = tables_of("smoke")
    tables["optimizer"]["lr"] = shared
    tables["algorithm"][-1]["optimizer"]["lr"] = control
    factors = [labels.config_settings(trial) for trial in db.read_study(tables).trials]
    assert ("optimizer.lr" in labels.varying_keys(factors)) == named


def test_overriding_the_algorithm_kind_replaces_the_control_too():
    trials = db.read_study("smoke", ["algorithm.kind=sgp", "slowdown.factor=1"]).trials
    assert [(t.algorithm.kind, t.optimizer.lr) for t in trials] == [("sgp", 1.2)]


@pytest.mark.parametrize(
    ("change", "omitted"),
    [
        ("study.ranks_per_worker=2", "allreduce-balanced"),
        ("problem.shards.by=dirichlet", "allreduce-balanced"),
        ("slowdown.ranks=[3]", "odsgd"),
    ],
)
def test_shipped_study_omits_an_algorithm_that_an_override_rules_out(
    change, omitted, capsys
):
    study = db.read_study(db.read_study("smoke", [change]), ["study.seed=1"])
    assert {trial.algorithm.kind for trial, _ in study.excluded} == {omitted}
    assert capsys.readouterr().err.count(omitted) == 1
    with pytest.raises(ConfigError, match=omitted):
        db.read_study(tables_of("smoke"), [change])
    with pytest.raises(ConfigError, match=omitted):
        db.read_study(
            "smoke", [change, f"algorithm.kind={omitted}", "slowdown.factor=4"]
        )


@pytest.mark.parametrize(
    ("change", "key", "kept"),
    [
        ("problem.kind=softmax", "samples", 128),
        ("problem.kind=quadratic", "batch", 16),
        ("problem.data=digits", "hidden", [32]),
        ("problem.file='four.svm'", "hidden", [32]),
    ],
)
@pytest.mark.slow
def test_overriding_the_problem_drops_only_settings_that_no_longer_apply(
    change, key, kept, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "four.svm").write_text("1 1:1\n2 2:1\n" * 20)
    tables = tables_of("smoke")
    tables["problem"] |= {"data": "generated", "samples": 128, "hidden": [32]}
    study = db.read_study(tables, [change])
    assert study.tables["problem"][key] == kept
    assert problems.make(study.trials[0].problem, 0).samples > 0


@pytest.mark.parametrize(
    "kind", [*PROBLEMS, f"{PLUGIN_TEMPLATES}/my_problem.py:MyProblem"]
)
def test_smoke_has_a_target_that_any_problem_can_evaluate(kind):
    trial = db.read_study("smoke", {"problem.kind": kind}).trials[0]
    held_out = kind in PROBLEMS and kind not in ("quadratic", "message", "synthetic")
    assert trial.measure.targets == {"validation_loss" if held_out else "loss": 3.65}


def test_an_overriding_target_replaces_that_of_the_study():
    for change in ("measure.target.loss=0.5", "measure.target={loss=0.5}"):
        assert db.read_study("smoke", [change]).trials[0].measure.targets == {
            "loss": 0.5
        }
    with pytest.raises(ConfigError, match="both loss and accuracy"):
        db.read_study("smoke", ["measure.target={loss=0.5, accuracy=0.9}"])


def test_an_override_hides_no_wrong_setting():
    with pytest.raises(ConfigError, match=r"problem\.hidden"):
        db.read_study("smoke", ["problem.kind=softmax", "problem.hidden=[8]"])
    tables = tables_of("smoke")
    tables["problem"]["sample"] = 5
    with pytest.raises(ConfigError, match=r"problem\.sample "):
        db.read_study(tables, ["problem.kind=softmax"])


@pytest.mark.parametrize(("every", "warned"), [(10**6, True), (2, False)])
def test_a_winner_that_never_communicates_gets_a_warning(every, warned, tmp_path):
    study = {
        "study": {"ranks": 2, "budget": {"steps": 8}},
        "problem": {"kind": "softmax", "data": "generated", "samples": 256},
        "optimizer": {"lr": 1.5},
        "algorithm": [{"kind": "allreduce"}, {"kind": "localsgd", "every": every}],
        "compute": {"mode": "emulated", "seconds": 0.01},
        "network": {"preset": "ethernet-10", "wire_bytes": 10**8},
        "measure": {"target": {"loss": 1.8}, "snapshots": 8},
    }
    found = db.simulate(study, results=tmp_path, progress=False)
    texts = [str(each) for each in found.warnings]
    assert any("Local SGD" in t and "never communicate" in t for t in texts) == warned


@pytest.mark.exhaustive
@pytest.mark.parametrize("ranks", [4, 8])
def test_smoke_ranks_every_algorithm_and_balancing_keeps_up(ranks, tmp_path):
    changes = {"slowdown.factor": 4, "study.ranks": ranks}
    found = db.simulate(
        db.read_study("smoke", changes),
        profile="infiniband-100",
        results=tmp_path,
        progress=False,
    )
    (study,) = found.report.studies
    runs = {run.trial.algorithm: run for run in study.rows}
    assert not any(trial.failed for trial in study.verified)
    assert not study.control_warning
    assert all(run.reached for kind, run in runs.items() if kind != "independent")
    # The workers that never wait share the same samples, of which the fast take more.
    assert sum(runs["dasgd"].times.steps_per_rank) == pytest.approx(
        150 * ranks, rel=0.03
    )
    assert runs["allreduce"].times.steps_per_rank == (150,) * ranks
    balanced = runs["allreduce-balanced"].target.seconds
    assert balanced < 1.3 * median_seconds(study.verdicts[0].fastest)
