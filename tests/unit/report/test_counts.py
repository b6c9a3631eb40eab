"""Trial counts: every command counts each requested trial exactly once."""

import shutil

import pytest

from dsgd_bench.cli import (
    dispatch,
    exit_codes,
    skipped_trials,
    study_outcome,
)
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import TraceError
from dsgd_bench.io import trial_folder
from dsgd_bench.report import read_report, write_report
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study
from dsgd_bench.study import outcomes, status
from tests.support import synthetic

pytestmark = pytest.mark.usefixtures("any_trace_is_valid", "few_figures")

STATES = ("finished", "failed", "unreadable", "missing")


def make_trial(repeat):
    return synthetic.trial(repeat=repeat, target=None)


def save_trials(folder, repeats=3):
    """Write a study of finished trials; return their folders."""
    return [
        synthetic.save(synthetic.run(make_trial(repeat)), folder)
        for repeat in range(repeats)
    ]


def mark_failed(trial, reason="rank 1 was killed"):
    (trial / trial_folder.READY).unlink()
    (trial / trial_folder.ERROR).write_text(reason)
    (trial / trial_folder.TRACE).unlink()


def counts(standing):
    """Return the FOM trial counts by name; each trial is in exactly one of them."""
    words = [line.split() for line in standing.fom_lines()]
    result = {name: int(value) for _, name, value, unit in words if unit == "count"}
    result = {name.removeprefix("trials_"): result[name] for name in result}
    assert sum(result[state] for state in STATES) == result["trials"]
    return {name: count for name, count in result.items() if count}


def count_by_status(folder):
    """Return the counts that ``status`` reports."""
    return status.read_status(folder).counts


def final_status(standing):
    return standing.sentinel().split()[1]


def test_trials_and_studies_behind_links_are_reported(tmp_path):
    far, results = tmp_path / "far", tmp_path / "results"
    one, two, three = save_trials(far / "toy")
    (results / "toy").mkdir(parents=True)
    one.rename(results / "toy" / one.name)
    (results / "toy" / two.name).symlink_to(two)
    (results / "toy" / three.name).symlink_to(three)
    save_trials(far / "other", repeats=1)
    (results / "other").symlink_to(far / "other")
    (results / "toy" / "up").symlink_to(results)
    result = read_report(results)
    assert counts(result.status()) == {"trials": 4, "finished": 4}
    assert [(study.name, len(study.rows)) for study in result.studies] == [
        ("other", 1),
        ("toy", 3),
    ]
    assert len(list(result.status().mllog())) > 4
    assert count_by_status(results / "toy") == {"finished": 3}


@pytest.mark.slow
def test_a_folder_within_another_one_is_counted_once(tmp_path):
    save_trials(tmp_path / "toy")
    save_trials(tmp_path / "other", repeats=1)
    for folders in (
        (tmp_path, tmp_path / "toy"),
        (tmp_path / "toy", tmp_path, tmp_path),
    ):
        result = read_report(*folders)
        assert counts(result.status()) == {"trials": 4, "finished": 4}


@pytest.mark.parametrize("left", ["{", "[]", "", "\x00", None])
@pytest.mark.slow
def test_a_failed_trial_whose_job_is_damaged_is_counted_as_failed(tmp_path, left):
    _, _, broken = save_trials(tmp_path / "toy")
    mark_failed(broken)
    if left is None:
        (broken / trial_folder.JOB).unlink()
    else:
        (broken / trial_folder.JOB).write_text(left)
    result = read_report(tmp_path / "toy")
    assert counts(result.status()) == {"trials": 3, "finished": 2, "failed": 1}
    assert final_status(result.status()) == "FAIL"
    text = " ".join(result.terminal().split())  # undo line wrapping
    assert f"{broken} failed (rank 1 was killed), and its job.json cannot" in text
    assert count_by_status(tmp_path / "toy") == {"finished": 2, "failed": 1}


def test_a_study_of_which_nothing_can_be_read_still_has_its_counts(tmp_path):
    one, two = save_trials(tmp_path / "toy", repeats=2)
    mark_failed(one)
    (two / trial_folder.TRACE).write_text("no trace")
    for trial in (one, two):
        (trial / trial_folder.JOB).write_text("no job")
    standing = write_report(tmp_path / "toy").status()
    assert counts(standing) == {"trials": 2, "failed": 1, "unreadable": 1}
    assert final_status(standing) == "FAIL"
    assert count_by_status(tmp_path / "toy") == {"failed": 1, "unreadable": 1}


def test_what_is_stopped_or_interrupted_is_missing_and_counted(tmp_path):
    _, stopped, begun = save_trials(tmp_path / "toy")
    for trial in (stopped, begun):
        (trial / trial_folder.READY).unlink()
    (stopped / trial_folder.STOPPED).touch()
    (begun / trial_folder.TRACE).unlink()
    standing = read_report(tmp_path / "toy").status()
    assert counts(standing) == {"trials": 3, "finished": 1, "missing": 2}
    assert final_status(standing) == "OK"
    assert count_by_status(tmp_path / "toy") == {
        "finished": 1,
        "stopped": 1,
        "missing": 1,
    }


def test_a_finished_trial_with_a_late_error_is_finished_for_all_verbs(tmp_path):
    (trial,) = save_trials(tmp_path / "toy", repeats=1)
    (trial / trial_folder.ERROR).write_text("too late")
    standing = read_report(tmp_path / "toy").status()
    assert counts(standing) == {"trials": 1, "finished": 1}
    assert count_by_status(tmp_path / "toy") == {"finished": 1}


def test_a_copy_of_a_trial_is_named_and_not_counted(tmp_path, capsys):
    folder = save_earlier_run(tmp_path / "toy", Machine())
    shutil.copytree(folder / trial_id(make_trial(0)), folder / "0-copy")
    shutil.copytree(
        folder / trial_id(make_trial(1)), folder / "copies" / trial_id(make_trial(1))
    )
    mark_failed(folder / trial_id(make_trial(1)))
    shutil.copytree(folder / trial_id(make_trial(1)), folder / "~copy")
    assert len(read_report(folder).studies) == 2
    result = next(s for s in read_report(folder).studies if s.name == "toy")
    assert len(result.rows) == 4
    assert sum("duplicates another trial" in c.text for c in result.warnings) == 2
    _, out = report_outcome(capsys, folder, make_outcome(folder, Machine(), (0, 2, 3)))
    for line in ("trials 4", "trials_finished 3", "trials_failed 1"):
        assert f"FOM {line} count" in out.splitlines()


def test_an_error_that_is_not_utf_8_is_shown(tmp_path):
    _, broken = save_trials(tmp_path / "toy", repeats=2)
    mark_failed(broken)
    (broken / trial_folder.ERROR).write_bytes(b"M\xfcller")
    assert "M\ufffdller" in read_report(tmp_path / "toy").terminal(columns=200)


def test_a_folder_of_trials_that_have_only_begun_says_so(tmp_path):
    (trial,) = save_trials(tmp_path / "toy", repeats=1)
    (trial / trial_folder.READY).unlink()
    with pytest.raises(TraceError, match=r"no trial in .* has finished \(1 started\)"):
        read_report(tmp_path)


# ------------------------------------------------------------------- outcome of a run


def report_outcome(capsys, folder, outcome):
    of = Study(folder.name, folder, tuple(map(make_trial, range(4))))
    code = study_outcome.report_outcome(outcome, of, mllog=False)
    return code, capsys.readouterr().out


def save_earlier_run(folder, machine, repeats=4):
    for repeat in range(repeats):
        toy = synthetic.run(make_trial(repeat))
        toy.provenance["time_utc"] = f"2025-01-0{repeat + 1}T00:00:00Z"
        place = synthetic.save(toy, folder)
        Job(folder.name, toy.trial, machine).write(place / trial_folder.JOB)
    return folder


def make_outcome(folder, machine, skipped=range(4)):
    result = outcomes.StudyOutcome(folder, 0.0, machine)
    result.skipped = [make_trial(repeat) for repeat in skipped]
    return result


def test_skipped_trials_are_counted_with_when_and_where_they_were_run(tmp_path, capsys):
    folder = save_earlier_run(tmp_path / "toy", Machine())
    code, out = report_outcome(capsys, folder, make_outcome(folder, Machine()))
    assert code == 0
    said = (
        "skipped 4 of 4 trials (already finished, run from 2025-01-01T00:00:00Z to"
        " 2025-01-04T00:00:00Z on node1)"
    )
    assert out.splitlines()[0] == said
    assert "settings that differ" not in out


def test_other_machine_file_is_named_with_the_settings_that_differ(tmp_path, capsys):
    then = Machine(threads_per_rank=1, env={"A_TOKEN": "hidden", "A": "old"})
    now = Machine(
        threads_per_rank=2, env={"A_TOKEN": "gone", "B": "1"}, progress="none"
    )
    folder = save_earlier_run(tmp_path / "toy", then, repeats=3)
    save_earlier_run(tmp_path / "toy", now, repeats=0)
    (folder / trial_id(make_trial(2)) / trial_folder.JOB).write_text("{")
    _, out = report_outcome(capsys, folder, make_outcome(folder, now, range(3)))
    (line,) = [line for line in out.splitlines() if line.startswith("warning: 2 skip")]
    assert "2 skipped trials ran with settings that differ" in line
    for words in ('env.A "old", now unset', 'env.B unset, now "1"', "and 1 more"):
        assert words in line
    assert "hidden" not in out
    assert "gone" not in out
    assert "warning: the machine settings of 1 skipped trial are unknown" in out


def test_a_report_names_what_differs_between_machine_files(tmp_path):
    folder = save_earlier_run(tmp_path / "toy", Machine(), repeats=3)
    for repeat, machine in enumerate(
        [
            Machine(threads_per_rank=2, watchdog=7.0),
            Machine(env={"OMP_PLACES": "cores", "MY_KEY": "hidden"}),
        ]
    ):
        job = folder / trial_id(make_trial(repeat)) / trial_folder.JOB
        Job("toy", make_trial(repeat), machine).write(job)
    (folder / trial_id(make_trial(2)) / trial_folder.JOB).write_text("{")
    text = " ".join(read_report(folder).terminal(columns=100).split())
    assert "different machine files" in text
    assert 'env.OMP_PLACES: "cores" and unset; threads_per_rank: 1 and 2)' in text
    assert "watchdog" not in text
    assert "hidden" not in text


@pytest.mark.parametrize(
    ("then", "now", "said"),
    [
        (Machine(), Machine(), []),
        (
            Machine(),
            Machine(threads_per_rank=4),
            ["threads_per_rank 1, now 4"],
        ),
        (
            Machine(launcher=("srun", "{ranks}")),
            Machine(launcher=("mpirun", "{ranks}")),
            ['launcher ["srun", "{ranks}"], now ["mpirun", "{ranks}"]'],
        ),
        (
            Machine(env={"X\nFOM loss 0 1": "\x1b[2J"}),
            Machine(),
            ['env.X\\nFOM loss 0 1 "\\u001b[2J", now unset'],
        ),
    ],
)
def test_settings_of_machine_files_are_compared_key_by_key(then, now, said):
    assert skipped_trials.diff_machines(then, now) == said


def test_the_counts_of_a_run_are_those_of_the_trials_asked_for(tmp_path, capsys):
    folder = save_earlier_run(tmp_path / "toy", Machine())
    shutil.rmtree(folder / trial_id(make_trial(0)))
    mark_failed(folder / trial_id(make_trial(1)))
    (folder / trial_id(make_trial(1)) / trial_folder.JOB).write_text("{")
    (folder / trial_id(make_trial(2)) / trial_folder.TRACE).write_text("{")
    other = synthetic.save(synthetic.run(synthetic.trial("adpsgd")), folder)
    outcome = make_outcome(folder, Machine(), (2, 3))
    outcome.failed = [(make_trial(1), "rank 1 was killed")]
    outcome.locked = 1
    code, out = report_outcome(capsys, folder, outcome)
    assert code == exit_codes.FAILED
    lines = out.splitlines()
    for name, count in {
        "trials": 4,
        "trials_finished": 1,
        "trials_failed": 1,
        "trials_unreadable": 1,
        "trials_missing": 1,
    }.items():
        assert f"FOM {name} {count} count" in lines
    assert lines[-1].startswith("DSGD_BENCH_RESULT FAIL")
    assert other.name not in out


def test_a_run_in_which_all_failed_counts_them_too(tmp_path, capsys):
    folder = save_earlier_run(tmp_path / "toy", Machine(), repeats=1)
    shutil.rmtree(folder / trial_id(make_trial(0)))
    outcome = outcomes.StudyOutcome(folder, 0.0, Machine())
    outcome.failed = [(make_trial(repeat), "no disk") for repeat in range(4)]
    code, out = report_outcome(capsys, folder, outcome)
    assert code == exit_codes.FAILED
    assert "FOM trials 4 count" in out.splitlines()
    assert "FOM trials_failed 4 count" in out.splitlines()
    assert out.splitlines()[-1].startswith("DSGD_BENCH_RESULT FAIL")


def test_report_and_run_name_the_same_trials_by_one_hash(tmp_path, capsys):
    folder = save_earlier_run(tmp_path / "toy", Machine())
    mark_failed(folder / trial_id(make_trial(1)))
    (folder / trial_id(make_trial(1)) / trial_folder.JOB).write_text("{")
    outcome = make_outcome(folder, Machine(), (0, 2, 3))
    outcome.failed = [(make_trial(1), "rank 1 was killed")]
    _, out = report_outcome(capsys, folder, outcome)
    dispatch.main(["report", str(folder)])
    assert out.splitlines()[-1] == capsys.readouterr().out.splitlines()[-1]
