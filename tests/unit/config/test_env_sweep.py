"""Sweeps of the variables in a machine file."""

import json

import pytest

from dsgd_bench import config
from dsgd_bench.config import env_sweep
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError, LaunchError
from dsgd_bench.spec.machine import UNSET
from dsgd_bench.study import inside_job, runner
from dsgd_bench.study.outcomes import FINISHED, StudyOutcome
from dsgd_bench.study.process_pool import SilentDisplay
from dsgd_bench.study.ranks import launch, rank_process
from dsgd_bench.tools.bundles.publishing import DEFAULT_POLICY
from tests.support.studies.command_requests import resolve_command

STUDY = config.read_study({
    "study": {"ranks": 2, "repeats": 2, "budget": {"steps": 5}},
    "problem": {"kind": "softmax", "data": "digits"},
    "algorithm": {"kind": "allreduce"},
})  # fmt: skip
SWEEP = 'A = "1"\nUCX_TLS = ["tcp", "rc"]\nUCX_RNDV_SCHEME = [false, "get_zcopy"]'


@pytest.fixture
def swept(tmp_path):
    def expand(env):
        (tmp_path / "m.toml").write_text(
            f'launcher = ["srun", "{{ranks}}"]\n[env]\n{env}'
        )
        machine = config.read_machine(tmp_path / "m.toml")
        return env_sweep.expand(STUDY, machine), machine

    return expand


def ids(study):
    return set(map(trial_id, study.trials))


def test_only_lists_change_trial_ids(swept):
    assert swept('A = "1"')[0] == STUDY
    assert "env" not in STUDY.trials[0].to_stored()
    study, _ = swept(SWEEP)
    assert len(ids(study) - ids(STUDY)) == 8
    assert sorted(trial.seed for trial in study.trials) == [0] * 4 + [1] * 4
    assert ids(study) < ids(swept(SWEEP.replace('"rc"', '"ud", "rc"'))[0])


def test_each_job_is_launched_with_its_setting(swept):
    launched = set()
    for job in runner.build_jobs(*swept(SWEEP)):
        assert job.machine.env == {"A": "1"}
        machine = job.machine.with_env(job.trial.env)
        env = launch.launcher_environment(
            2, machine, "python", {"UCX_RNDV_SCHEME": "x"}
        )
        launched.add((env["A"], env["UCX_TLS"], env.get("UCX_RNDV_SCHEME")))
    assert launched == {("1", a, b) for a in ("tcp", "rc") for b in (None, "get_zcopy")}


def test_a_preflight_is_reused_only_under_the_same_setting(swept, tmp_path):
    study, machine = swept(SWEEP)
    first, *others = runner.build_jobs(study, machine)
    outcome = StudyOutcome(tmp_path, 0.0, machine)
    outcome.record(first.trial, FINISHED, SilentDisplay())
    reusing = [job for job in others if outcome.with_previous_trial(job).earlier]
    assert [job.trial.env for job in reusing] == [first.trial.env]


@pytest.mark.parametrize(
    ("env", "message"),
    [
        ("A = []", "empty list"),
        ("A = [1, 2]", "in quotes"),
        ("A = [true, false]", "in quotes"),
        ('A = ["x", "x"]', "twice"),
        ('HF_TOKEN = ["hunter2", false]', "secret"),
        ('PROXY = ["http://me:hunter2@host", false]', "secret"),
        ("\n".join(f'V{i} = ["0", "1"]' for i in range(40)), "sweep fewer values"),
    ],
)
def test_invalid_lists_are_rejected(swept, env, message):
    with pytest.raises(ConfigError, match=message) as error:
        swept(env)
    assert "hunter2" not in str(error.value)


def test_only_tuning_values_are_published(swept):
    study, _ = swept('SITE = ["alice", "bob", false]\nUCX_TLS = ["tcp"]')
    published = [DEFAULT_POLICY.trial(json.loads(t.to_json())) for t in study.trials]
    values = {trial["env"]["SITE"] for trial in published}
    assert len(values - {"alice", "bob", UNSET}) == 2
    assert {trial["env"]["UCX_TLS"] for trial in published} == {"tcp"}
    assert list(map(DEFAULT_POLICY.trial, published)) == published


def test_a_rank_rejects_another_setting(monkeypatch):
    monkeypatch.setenv("UCX_TLS", "rc")
    rank_process.check_swept_variables({"UCX_TLS": "rc"})
    with pytest.raises(LaunchError, match="-x UCX_TLS"):
        rank_process.check_swept_variables({"UCX_TLS": UNSET})


def test_mpi_jobs_and_simulations_cannot_sweep(swept, tmp_path):
    with pytest.raises(LaunchError, match="UCX_TLS cannot be swept inside an MPI job"):
        inside_job.run_study_in_mpi_job(*swept(SWEEP), tmp_path, SilentDisplay(), None)
    resolution = resolve_command("simulate", "smoke", f"--machine={tmp_path}/m.toml")
    assert not any(trial.env for trial in resolution.study.trials)
