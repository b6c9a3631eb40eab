"""A submitted job is unaffected by later edits of its files."""

import pytest

from dsgd_bench.batch import records
from dsgd_bench.cli import dispatch
from dsgd_bench.config import read_machine, read_study
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.study.submission import job_snapshot
from tests.support.processes.slurm_jobs import (
    STUDY,
    run_submit,
    submitted_folders,
)


def test_job_keeps_copies_of_the_study_and_machine_files(submit_folder, slurm_control):
    run_submit("--set", "study.repeats=2")
    assert submitted_folders(slurm_control) == ["0001-1-ranks", "0002-4-ranks"]
    folder = submit_folder / "results" / "study" / "jobs" / "0002-4-ranks"
    (submit_folder / "study.toml").write_text("changed")
    (submit_folder / "machine.toml").write_text("changed")
    study = read_study(folder / "study.toml", ["study.repeats=2"])
    machine = read_machine(folder / "machine" / "machine.toml")
    assert machine.slurm.ranks_per_node == 3
    listed = records.read_trial_list(folder / "trials.txt")
    assert list(listed) == [
        trial_id(trial) for trial in study.trials if trial.ranks == 4
    ]
    text = (folder / "job.sh").read_text()
    assert "--set study.repeats=2 " in text
    assert str(folder) in text
    assert not list(folder.glob(".*"))


def test_job_keeps_a_copy_of_the_plugin_code(submit_folder, slurm_control):
    own = submit_folder / "own"
    own.mkdir()
    code = own / "mine.py"
    code.write_text("def mine(x, worker):\n    while True:\n        yield x\n")
    text = STUDY.replace('"allreduce"', '"mine.py:mine"').replace("[4, 1]", "4")
    (own / "study.toml").write_text(text)
    command = ["submit", "own/study.toml", "--machine", "machine.toml"]
    assert dispatch.main(command) == 0
    code.write_text("changed")
    (folder,) = (submit_folder / "results" / "study" / "jobs").glob("*-ranks")
    trials = job_snapshot.read(folder / "study.toml", folder / "trials.txt").trials
    listed = records.read_trial_list(folder / "trials.txt")
    assert set(listed) == {trial_id(trial) for trial in trials}
    # code outside the study's folder
    code.write_text("def mine(x, worker):\n    yield x\n")
    (own / "study.toml").write_text(text.replace("mine.py", "../own/mine.py"))
    expected = set(map(trial_id, read_study(own / "study.toml").trials))
    assert dispatch.main(command) == 0
    code.unlink()
    folder = folder.with_name(submitted_folders(slurm_control)[-1])
    study = job_snapshot.read(folder / "study.toml", folder / "trials.txt")
    assert set(map(trial_id, study.trials)) == expected


@pytest.mark.slow
def test_all_jobs_share_one_copy_of_each_file(submit_folder, slurm_control):
    module = "MARK = 'the text of the module'\n"
    (submit_folder / "shared.py").write_text(module)
    for name in ("a", "b"):
        code = f"import shared\ndef {name}(x, worker):\n    yield x\n"
        (submit_folder / f"{name}.py").write_text(code)
    run_submit("--set", 'algorithm.kind=["a.py:a", "b.py:b"]')
    stored = [x for x in (submit_folder / "results").rglob("*") if x.is_file()]
    (copy,) = [path for path in stored if "of the module" in path.read_text()]
    assert sum("def a(" in path.read_text() for path in stored) == 1
    folder = submit_folder / "results/study/jobs/0002-4-ranks"
    for trial in job_snapshot.read_trials(folder):
        (source,) = trial.sources.values()
        assert list(source.siblings.values()) == [module]

    copy.write_text("edited")
    with pytest.raises(ConfigError, match=r"has changed\): submit the study again"):
        job_snapshot.read_trials(folder)
