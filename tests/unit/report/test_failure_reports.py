"""Studies with failures, from the study file to the report and the other commands."""

import csv
import json
import re

import pytest

import dsgd_bench as db
from dsgd_bench.analysis.metrics.goodput import PARTS
from dsgd_bench.config import to_toml
from dsgd_bench.errors import ConfigError
from dsgd_bench.report.answer.verdict_reason import find_cause
from dsgd_bench.study import simulation
from dsgd_bench.tools.history import archive, run_set
from dsgd_bench.tools.recommender import condition_studies, conditions
from dsgd_bench.tools.replay.recorded_run import RecordedRun

pytestmark = pytest.mark.slow

PLAIN = {
    "study": {"ranks": 4, "budget": {"seconds": 2.0}},
    "problem": {"kind": "softmax", "data": "generated", "samples": 256},
    "optimizer": {"lr": 0.1},
    "algorithm": {"kind": "allreduce"},
    "compute": {"mode": "emulated", "seconds": 0.01},
    "network": {"preset": "infiniband-100"},
    "measure": {"target": {"loss": 1.6}, "stop_at_target": True},
}
ROLLBACK = {
    "events": ["0.15,1,down", "0.25,1,up"],
    "recovery": "rollback",
    "stall_seconds": 0.02,
    "restart_seconds": 0.3,
    "checkpoint_seconds": 0.01,
    "checkpoint_interval": 0.1,
}


def simulate(folder, failures=None, **tables):
    study = PLAIN | tables | ({"failures": failures} if failures else {})
    return db.simulate(study, results=folder, progress=False, jobs=1)


def study_of(results):
    (study,) = results.report.studies
    return study


@pytest.fixture
def trainings(monkeypatch):
    """The trials that are really simulated."""
    seen, run = [], simulation._run_ranks
    monkeypatch.setattr(
        simulation, "_run_ranks", lambda job, *rest: (seen.append(job), run(job, *rest))
    )
    return seen


def test_roll_back_is_applied_to_existing_results_without_training(tmp_path, trainings):
    (plain,) = study_of(simulate(tmp_path)).rows
    study = study_of(simulate(tmp_path, ROLLBACK))
    (run,) = (run for run in study.rows if run.failures)
    assert len(trainings) == 1
    assert not any(trial.failed for trial in study.verified)
    # The failure comes 0.04 s after the first checkpoint.
    training = plain.target.seconds
    checkpoints = 0.01 * (training // 0.1)
    assert run.target.seconds == pytest.approx(training + checkpoints + 0.04 + 0.3)
    seconds = [run.failures.shares[part] * run.target.seconds for part in PARTS]
    assert seconds == pytest.approx([training, 0.3, 0.04, 0.0, checkpoints])
    assert run.quality.curve[-1][0] >= run.target.seconds


def test_sweep_of_roll_backs_trains_once(tmp_path, trainings):
    study = study_of(simulate(tmp_path, ROLLBACK | {"restart_seconds": [0.1, 0.2]}))
    fast, slow = study.configs
    assert len(trainings) == 1
    assert (fast.case, slow.case) == ("restart_seconds 0.1", "restart_seconds 0.2")
    assert slow.group.times[0] - fast.group.times[0] == pytest.approx(0.1)


def test_roll_back_beyond_the_budget_misses_the_target(tmp_path):
    (run,) = study_of(simulate(tmp_path, ROLLBACK | {"restart_seconds": 1.9})).rows
    assert (run.status, run.reached) == ("exhausted", False)
    assert run.quality.curve[-1][0] <= 2.0
    assert run.quality.loss > 1.6


def test_early_failure_does_not_make_checkpoints_frequent(tmp_path):
    failures = ROLLBACK | {"events": ["0.001,1,down"]}
    del failures["checkpoint_interval"]
    study = study_of(simulate(tmp_path, failures))
    assert study.rows[0].reached
    assert study.rows[0].failures.shares["checkpoints"] < 0.15
    assert "recovering" not in {warning.kind for warning in study.warnings}


def test_report_warns_if_recovery_outlasts_the_time_between_failures(tmp_path):
    study = study_of(simulate(tmp_path, {"mean_seconds": 2, "stall_seconds": 20}))
    assert "recovering" in {warning.kind for warning in study.warnings}


def test_report_warns_if_no_failure_preceded_the_target(tmp_path):
    late = study_of(simulate(tmp_path / "a", ROLLBACK | {"events": ["1.9,1,down"]}))
    early = study_of(simulate(tmp_path / "b", ROLLBACK))
    assert "no-failure" in {warning.kind for warning in late.warnings}
    assert "no-failure" not in {warning.kind for warning in early.warnings}


def test_report_files_have_the_goodput_and_say_once_that_it_is_modeled(tmp_path):
    failures = ROLLBACK | {"events": [[], ROLLBACK["events"]]}
    report = simulate(tmp_path, failures).report.write(tmp_path / "out")
    assert not report.remarks
    text = " ".join(report.brief(columns=100).split())
    assert text.count("Failures and recovery times are modeled") == 1
    assert re.search(r"a restart takes \d+ % of the job's time between failures", text)
    with (tmp_path / "out" / "summary.csv").open(encoding="utf-8") as file:
        plain, failing = csv.DictReader(file)
    assert plain["goodput [1]"] == ""
    assert sum(float(failing[f"{part} [1]"]) for part in PARTS) == pytest.approx(1.0)
    assert any(path.name.endswith("-failures.png") for path in report.files)


def test_archive_and_mlperf_log_have_the_time_under_roll_back(tmp_path):
    results = simulate(tmp_path, ROLLBACK)
    (run,) = study_of(results).rows
    archive.add_runs(tmp_path / "runs.db", run_set.read_runs(tmp_path / "study"))
    (stored,) = archive.read_archive(tmp_path / "runs.db", ()).runs
    assert stored.target.seconds == run.target.seconds
    assert (stored.trial.label, stored.trial.slowdown) == (
        "allreduce, rollback",
        "1 failure",
    )
    events = [json.loads(line[9:]) for line in results.report.status().mllog()]
    times = {event["key"]: event["time_ms"] for event in events}
    elapsed = 1000 * run.target.first_crossing.seconds
    for key in ("run_stop", "eval_stop"):
        assert times[key] - times["run_start"] == pytest.approx(elapsed, abs=1)


def test_tuning_searches_once_for_all_failures(tmp_path):
    failures = ROLLBACK | {"restart_seconds": [0.1, 0.2]}
    tables = PLAIN | {"failures": failures, "tune": {"trials": 4, "seeds": 1}}
    out = tmp_path / "tuned.toml"
    tuned = db.tune(tables, out=out, results=tmp_path, progress=False)
    assert out.read_text(encoding="utf-8").count("\n[search.") == 1
    assert {trial.failures.restart_seconds for trial in tuned.trials} == {0.1, 0.2}
    assert all(trial.tuning for trial in tuned.trials)


def test_commands_that_cannot_model_failures_say_so(tmp_path):
    (trace,) = study_of(simulate(tmp_path, ROLLBACK)).traces.values()
    with pytest.raises(ConfigError, match="replay does not support failures"):
        RecordedRun(trace)
    study = PLAIN | {"failures": ROLLBACK}
    with pytest.raises(ConfigError, match="efficiency does not support failures"):
        db.efficiency(study, out=tmp_path / "factors.csv", results=tmp_path)
    path = tmp_path / "failing.toml"
    path.write_text(to_toml.format_tables(study), encoding="utf-8")
    with pytest.raises(ConfigError, match="recommend does not support failures"):
        condition_studies.read_own_study(
            conditions.Conditions(ranks=4, study=str(path))
        )


BOTH = {key: value for key, value in ROLLBACK.items() if key != "recovery"}


def test_goodput_of_reforming_accounts_for_stalls_absence_and_lost_work(tmp_path):
    failures = {"events": ROLLBACK["events"], "stall_seconds": 0.02}
    algorithms = [{"kind": "allreduce"}, {"kind": "localsgd", "every": 10}]
    study = study_of(simulate(tmp_path, failures, algorithm=algorithms))
    assert "one-policy" in {warning.kind for warning in study.warnings}
    assert not any(trial.failed for trial in study.verified)
    for run, lost_steps in zip(study.rows, (0, 5), strict=True):
        metrics = run.failures
        assert [count for _, count in metrics.living] == [4, 3, 4]
        assert (metrics.failures, metrics.seconds) == (1, run.target.seconds)
        seconds = {part: 4 * metrics.seconds * metrics.shares[part] for part in PARTS}
        # An event takes effect at the end of a step, which takes 0.01 s.
        assert seconds["absence"] == pytest.approx(0.1, abs=0.01)
        assert seconds["stalls"] == pytest.approx((3 + 4) * 0.02, rel=0.02)
        assert seconds["lost_work"] == pytest.approx(0.01 * lost_steps, abs=0.011)
        gradients = 4 * run.target.steps - lost_steps
        assert seconds["goodput"] == pytest.approx(0.01 * gradients, rel=0.05)


@pytest.mark.parametrize(
    ("stall", "better", "worse"),
    [
        (0.02, "allreduce", "allreduce, rollback"),
        (0.6, "allreduce, rollback", "allreduce"),
    ],
)
def test_baseline_is_all_reduce_under_the_better_policy(tmp_path, stall, better, worse):
    algorithms = {"kind": ["allreduce", "dpsgd"]}
    failures = BOTH | {"stall_seconds": stall}
    study = study_of(simulate(tmp_path, failures, algorithm=algorithms))
    configs = {config.algorithm: config for config in study.configs}
    assert len(study.verdicts) == 1
    assert [name for name in configs if configs[name].is_reference] == [better]
    assert configs["dpsgd"].reference is configs[better].group
    assert configs[worse].relative_to_reference.value > 1
    assert "one-policy" not in {warning.kind for warning in study.warnings}
    cause = find_cause(configs[better], configs[worse])
    assert str(cause).endswith("goodput, mainly because of stalls")
