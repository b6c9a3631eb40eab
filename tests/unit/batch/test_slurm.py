"""Studies as Slurm jobs, tested with fake Slurm commands."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import h5py
import pytest

from dsgd_bench import cli, config
from dsgd_bench.batch import records
from dsgd_bench.batch.groups import Submission
from dsgd_bench.batch.slurm import queue, script
from dsgd_bench.cli import dispatch
from dsgd_bench.config import naming, read_machine, read_study
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import mpi_bugs
from dsgd_bench.io import trial_folder
from dsgd_bench.spec.batch import SlurmSpec
from dsgd_bench.spec.job import Job
from dsgd_bench.study import job_snapshot, status, submit
from tests.support.paths import ROOT

TEMPLATES_FOLDER = ROOT / "jobs"
TEMPLATES = sorted(
    path.name
    for path in TEMPLATES_FOLDER.glob("*.sbatch.j2")
    if path.name != "base.sbatch.j2"
)
TRIAL_SECONDS = 38.0  # per trial: 100 steps of 0.36 s, plus 2 s of start-up

STUDY = """
[study]
ranks = [4, 1]
repeats = 3
budget = { steps = 100 }
[problem]
kind = "quadratic"
[algorithm]
kind = "allreduce"
[compute]
mode = "emulated"
seconds = 0.36
"""

MACHINE = """
launcher = ["srun", "-n", "{ranks}"]
stop_margin = 90
[slurm]
template = "mpich.sbatch.j2"
time = "01:00:00"
ranks_per_node = 3
cores_per_rank = 2
"""

FAKE_COMMANDS = {
    "sbatch": """
        echo "$@" >>{0}/sent
        while [ -e {0}/wait ]; do sleep 0.02; done
        if [ -e {0}/refusal ]; then cat {0}/refusal >&2; exit 1; fi
        job=$((100 + $(wc -l <{0}/sent)))
        echo "$job|PENDING" >>{0}/queue
        echo "$job;cluster" """,
    "squeue": """
        case $* in *--format=%e*) cat {0}/end; exit; esac
        cat {0}/queue""",
    "sacct": """
        if [ -e {0}/accounting ]; then cat {0}/accounting; exit; fi
        echo "Slurm accounting storage is disabled" >&2; exit 1""",
    "scontrol": """
        echo "$@" >>{0}/control
        if [ -e {0}/known ]; then cat {0}/known; exit; fi
        echo "slurm_load_jobs error: Invalid job id specified" >&2; exit 1""",
    "module": """
        printf '%s\\n' "$@" >>{0}/modules""",
    "python": """
        env | grep -E '^(SLURM|DSGD|SRUN)' >{0}/environment
        printf '%s\\n' "$@" >{0}/words
        while [ -e {0}/wait ]; do
            if [ -e "$DSGD_BENCH_STOP" ]; then exit 75; fi
            sleep 0.02
        done
        exit "$(cat {0}/status)" """,
}
"""Command name -> script; {0} is the folder through which tests control it."""


@pytest.fixture
def slurm_control(tmp_path, monkeypatch):
    """Install fake Slurm commands; return their control folder."""
    folder, programs = tmp_path / "slurm", tmp_path / "bin"
    folder.mkdir()
    programs.mkdir()
    for name, body in FAKE_COMMANDS.items():
        path = programs / name
        path.write_text("#!/bin/bash\n" + body.format(folder) + "\n")
        path.chmod(0o755)
    (folder / "queue").touch()
    (folder / "end").touch()
    (folder / "status").write_text("0")
    monkeypatch.setenv("PATH", f"{programs}:{os.environ['PATH']}")
    for name in [name for name in os.environ if name.startswith("SLURM_")]:
        monkeypatch.delenv(name)
    return folder


@pytest.fixture
def submit_folder(tmp_path, monkeypatch):
    """Put a study, a machine and the templates into the working folder."""
    place = tmp_path / "work"
    place.mkdir()
    monkeypatch.chdir(place)
    for path in TEMPLATES_FOLDER.glob("*.j2"):
        shutil.copy(path, place)
    (place / "study.toml").write_text(STUDY)
    (place / "machine.toml").write_text(MACHINE)
    return place


def replace_in_file(path, *changes):
    text = path.read_text()
    for old, new in changes:
        assert old in text
        text = text.replace(old, new)
    path.write_text(text)


def build_submission(files, *changes):
    return Submission(
        read_study(files / "study.toml", changes),
        changes,
        read_machine(files / "machine.toml"),
        files / "machine.toml",
        files / "results",
    )


def render_scripts(submission):
    folder = submission.folder / "jobs" / "0001"
    groups = submit.plan_submission(submission).groups
    return [script.render(submission, group, folder) for group in groups]


def parse_sbatch_options(text):
    """Parse #SBATCH lines as Slurm does: with quoting, but no command substitution."""
    lines = re.findall(r"^#SBATCH (.*)$", text, re.MULTILINE)
    arguments = [word for line in lines for word in shlex.split(line)]
    pairs = (word.partition("=") for word in arguments)
    return {name: value for name, _, value in pairs}


def run_submit(*arguments, expected=0):
    command = ["submit", "study.toml", "--machine", "machine.toml", *arguments]
    assert dispatch.main(command) == expected


def submitted_folders(slurm):
    """Return the folders of the jobs that were submitted."""
    path = slurm / "sent"
    lines = path.read_text().splitlines() if path.exists() else []
    assert all(line.startswith("--parsable ") for line in lines)
    return [Path(line.split()[-1]).parent.name for line in lines]


def is_valid_bash(text):
    done = subprocess.run(
        ["bash", "-n"], input=text, check=False, capture_output=True, text=True
    )
    return done.stderr == "" and done.returncode == 0


# --- the script ---


def test_there_is_a_template_for_each_library():
    names = [name.removesuffix(".sbatch.j2") for name in TEMPLATES]
    assert names == ["cray", "intel", "mpich", "openmpi"]


@pytest.mark.parametrize("template", TEMPLATES)
def test_every_template_asks_for_the_allocation_and_runs_the_trials(
    submit_folder, template
):
    replace_in_file(submit_folder / "machine.toml", ("mpich.sbatch.j2", template))
    small, large = render_scripts(build_submission(submit_folder))
    assert is_valid_bash(large)
    options = parse_sbatch_options(large)
    assert options["--nodes"] == "2"  # 4 ranks, at most 3 on a node
    assert options["--ntasks"] == "4"
    assert options["--ntasks-per-node"] == "2"  # spread evenly, not 3 + 1
    assert options["--cpus-per-task"] == "2"
    assert options["--time"] == "01:00:00"
    assert options["--signal"] == "B:USR1@90"
    assert options["--open-mode"] == "append"
    assert (
        options["--output"] == f"{submit_folder}/results/study/jobs/0001/slurm-%j.out"
    )
    assert options["--chdir"] == str(submit_folder)
    assert not {"--account", "--array", "--exclusive", "--requeue"} & set(options)
    assert "--no-requeue" in options
    assert f"\n{shlex.quote(sys.executable)} -P -m dsgd_bench run " in large
    assert "--ranks 4 " in large
    assert "SRUN_CPUS_PER_TASK" in large
    single = parse_sbatch_options(small)
    assert (single["--nodes"], single["--ntasks"]) == ("1", "1")


@pytest.mark.parametrize("template", TEMPLATES)
def test_everything_the_machine_file_can_say_arrives(submit_folder, template):
    replace_in_file(
        submit_folder / "machine.toml",
        ("mpich.sbatch.j2", template),
        (
            "cores_per_rank = 2",
            """
            account = "project 7"
            partition = "long"
            qos = "low"
            constraint = "a100|h100"
            gpus_per_node = 4
            exclusive = true
            array = 2
            at_once = 1
            restarts = 5
            modules = ["gcc/13", "mpi"]
            preamble = ["ulimit -s unlimited", "export A='b c'"]
            options = ["--mem=0", "--dependency=afterok:12"]
            """,
        ),
    )
    _, text = render_scripts(build_submission(submit_folder))
    assert is_valid_bash(text)
    options = parse_sbatch_options(text)
    assert options["--account"] == "project 7"
    assert options["--partition"] == "long"
    assert options["--qos"] == "low"
    assert options["--constraint"] == "a100|h100"
    assert options["--gpus-per-node"] == "4"
    assert options["--array"] == "1-2%1"
    assert options["--output"].endswith("/slurm-%A_%a.out")
    assert {"--exclusive", "--requeue"} <= set(options)
    assert options["--mem"] == "0"
    assert options["--kill-on-invalid-dep"] == "yes"
    assert options["--cpus-per-task"] == "1"  # equals the thread count
    submission = [
        "module purge",
        "module load gcc/13",
        "module load mpi",
        "module list",
    ]
    submission += [
        "ulimit -s unlimited\n",
        "export A='b c'\n",
        " -P -m dsgd_bench run ",
    ]
    places = [text.index(line) for line in submission]
    assert places == sorted(places)


def test_a_launcher_that_starts_daemons_by_srun_leaves_them_all_cores(submit_folder):
    replace_in_file(submit_folder / "machine.toml", ('"srun"', '"mpirun"'))
    assert not any(
        "SRUN_CPUS" in text for text in render_scripts(build_submission(submit_folder))
    )


def test_an_array_has_no_more_elements_than_there_are_trials(submit_folder):
    replace_in_file(submit_folder / "machine.toml", ("cores_per_rank = 2", "array = 9"))
    assert (
        parse_sbatch_options(render_scripts(build_submission(submit_folder))[0])[
            "--array"
        ]
        == "1-3"
    )


@pytest.mark.parametrize("name", ["slurm-cpu.toml", "slurm-gpu.toml"])
def test_the_projects_machine_files_make_scripts(submit_folder, name):
    submission = Submission(
        read_study(submit_folder / "study.toml"),
        (),
        read_machine(TEMPLATES_FOLDER / name),
        TEMPLATES_FOLDER / name,
        submit_folder / "results",
    )
    texts = render_scripts(submission)
    assert len(texts) == 2
    assert all(is_valid_bash(text) for text in texts)


UNSAFE_VALUES = {
    "a newline": r'"x\n#SBATCH --uid=0"',
    "a newline at the end": r'"x\n"',
    "a carriage return": r'"x\ry"',
    "an escape": r'"x\u001by"',
    "a separator of lines": r'"x\u2028y"',
    "a quote": '"x\'y"',
    "a double quote": r'"x\"y"',
    "a backquote": '"x`y"',
    "a backslash": r'"x\\y"',
    "nothing": '""',
}


@pytest.mark.parametrize("value", UNSAFE_VALUES.values(), ids=UNSAFE_VALUES)
@pytest.mark.parametrize(
    "key", ["account", "partition", "qos", "constraint", "template", "time", "modules"]
)
def test_text_that_could_leave_its_place_is_refused(submit_folder, key, value):
    value = f"[{value}]" if key == "modules" else value
    lines = [line for line in MACHINE.splitlines() if not line.startswith(f"{key} ")]
    path = submit_folder / "machine.toml"
    path.write_text("\n".join([*lines, f"{key} = {value}"]))
    with pytest.raises(ConfigError) as caught:
        read_machine(path)
    assert str(caught.value).startswith(f"{path}: slurm.{key} is ")
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize(
    ("value", "message"),
    [
        (r'"a\nb"', "single-line shell command"),
        (r'"a\u0000b"', "a NUL character"),
        ('""', "single-line shell command"),
    ],
)
def test_a_line_of_the_preamble_is_one_line(submit_folder, value, message):
    path = submit_folder / "machine.toml"
    path.write_text(MACHINE + f"preamble = [{value}]\n")
    with pytest.raises(ConfigError, match=rf"slurm\.preamble .*{message}"):
        read_machine(path)


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("mem=0", "every item is an option"),
        ("--wrap=a'b", "every item is an option"),
        ("--nodes=7", "already sets: use slurm.ranks_per_node"),
        ("--time=7", "already sets: use slurm.time"),
    ],
)
def test_an_option_that_is_none_or_set_already_is_refused(
    submit_folder, option, message
):
    path = submit_folder / "machine.toml"
    path.write_text(MACHINE + f'options = ["{option}"]\n')
    with pytest.raises(ConfigError, match=message):
        read_machine(path)


def test_commands_in_texts_arrive_as_text(submit_folder, slurm_control, monkeypatch):
    """Run the script: values reach the program intact and are never executed."""
    unsafe = "$(touch pwned); touch pwned & #%j"
    place = submit_folder / unsafe
    place.mkdir()
    for path in submit_folder.glob("*.*"):
        shutil.move(path, place)
    replace_in_file(
        place / "machine.toml",
        ("cores", f'account = "{unsafe}"\nmodules = ["{unsafe}"]\ncores'),
    )
    changes = (f'algorithm.kind="allreduce" # {unsafe}',)
    monkeypatch.setattr(sys, "executable", shutil.which("python"))
    submission = build_submission(place, *changes)
    text = render_scripts(submission)[0]
    assert parse_sbatch_options(text)["--account"] == unsafe
    # %% is how Slurm writes a percent sign in file names
    assert parse_sbatch_options(text)["--output"].startswith(
        str(place).replace("%", "%%")
    )
    (place / "results" / "study" / "jobs" / "0001").mkdir(parents=True)
    done = subprocess.run(
        ["bash", "-c", text],
        check=False,
        capture_output=True,
        text=True,
        cwd=submit_folder,
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert not list(submit_folder.rglob("pwned"))
    arguments = (slurm_control / "words").read_text().splitlines()
    assert arguments[:4] == ["-P", "-m", "dsgd_bench", "run"]
    assert arguments[arguments.index("--set") + 1] == changes[0]
    assert arguments[arguments.index("--results") + 1] == str(place / "results")
    assert unsafe in (slurm_control / "modules").read_text().splitlines()


def test_a_study_whose_name_slurm_would_misread_is_refused(
    submit_folder, slurm_control, capsys
):
    (submit_folder / "study.toml").rename(submit_folder / "it's.toml")
    command = ["submit", "it's.toml", "--machine", "machine.toml"]
    assert dispatch.main(command) == cli.USAGE_ERROR
    assert "rename it without quotes" in capsys.readouterr().err
    assert submitted_folders(slurm_control) == []


def test_a_missing_template_is_named_with_those_there_are(submit_folder):
    replace_in_file(submit_folder / "machine.toml", ("mpich.sbatch", "mpich2.sbatch"))
    with pytest.raises(
        ConfigError, match=r"mpich2.* no such file.*intel\.sbatch\.j2, mpich"
    ):
        read_machine(submit_folder / "machine.toml")


@pytest.mark.parametrize(
    ("text", "message"),
    [("{{ nodse }}", "'nodse' is undefined"), ("{% if %}", "line 1 cannot be used")],
)
def test_a_template_with_an_error_is_one_sentence(submit_folder, text, message):
    (submit_folder / "mpich.sbatch.j2").write_text(text)
    with pytest.raises(ConfigError, match=message) as caught:
        render_scripts(build_submission(submit_folder))
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize(
    ("time_", "seconds"),
    [("90", 5400), ("00:01:30", 90), ("2-03:00:00", 183600), ("100:00:00", 360000)],
)
def test_a_time_limit_is_read_as_slurm_does(time_, seconds):
    assert SlurmSpec(template="x", time=time_, ranks_per_node=1).seconds == seconds


@pytest.mark.parametrize("time_", ["90:00", "1:60:00", "1h", "0", "-1", "1-12"])
def test_a_time_limit_that_can_be_misread_is_refused(submit_folder, time_):
    replace_in_file(submit_folder / "machine.toml", ("01:00:00", time_))
    with pytest.raises(ConfigError, match=r"slurm\.time is .*minutes"):
        read_machine(submit_folder / "machine.toml")


def test_a_job_must_be_longer_than_what_it_needs_to_stop(submit_folder):
    replace_in_file(submit_folder / "machine.toml", ("01:00:00", "00:01:30"))
    with pytest.raises(ConfigError, match="not longer than stop_margin"):
        read_machine(submit_folder / "machine.toml")


# --- the job ---


@pytest.fixture
def run_job_script(submit_folder, slurm_control, monkeypatch):
    """Return a function that runs a job script with a test program."""
    replace_in_file(
        submit_folder / "machine.toml", ("cores_per_rank = 2", "restarts = 2")
    )
    monkeypatch.setattr(sys, "executable", shutil.which("python"))
    submission = build_submission(submit_folder)
    (submission.folder / "jobs" / "0001").mkdir(parents=True)
    text = render_scripts(submission)[1]

    def start(**variables):
        env = {**os.environ, "SLURM_JOB_ID": "7", "SLURM_CPUS_PER_TASK": "2"}
        return subprocess.Popen(["bash", "-c", text], env=env | variables)

    return start


def recorded_environment(slurm):
    lines = (slurm / "environment").read_text().splitlines()
    return dict(line.split("=", 1) for line in lines)


def wait_for(path):
    end = time.monotonic() + 30
    while not path.exists():
        assert time.monotonic() < end, f"{path} did not appear"
        time.sleep(0.02)


@pytest.mark.parametrize("signal_number", [signal.SIGUSR1, signal.SIGTERM])
@pytest.mark.parametrize("restarts", [0, 1, 2])
@pytest.mark.slow
def test_a_signal_stops_the_ranks_and_usr1_puts_the_job_back(
    run_job_script, slurm_control, signal_number, restarts
):
    (slurm_control / "wait").touch()
    (slurm_control / "known").touch()
    running = run_job_script(SLURM_RESTART_COUNT=str(restarts))
    wait_for(slurm_control / "words")
    running.send_signal(signal_number)
    assert running.wait(30) == 75
    requested = slurm_control / "control"
    requested = requested.read_text() if requested.exists() else ""
    back = (
        restarts < 2 and signal_number == signal.SIGUSR1
    )  # SIGTERM comes with scancel
    assert requested == ("requeue 7\n" if back else "")


@pytest.mark.parametrize("job_id", ["36", "37"])  # the last task has the array's id
def test_an_array_task_requeues_only_itself(
    submit_folder, slurm_control, monkeypatch, job_id
):
    replace_in_file(
        submit_folder / "machine.toml",
        ("cores_per_rank = 2", "restarts = 2\narray = 3"),
    )
    monkeypatch.setattr(sys, "executable", shutil.which("python"))
    (slurm_control / "status").write_text("75")
    (slurm_control / "known").touch()
    text = render_scripts(build_submission(submit_folder))[0]
    task = {"SLURM_ARRAY_JOB_ID": "36", "SLURM_ARRAY_TASK_ID": "3"}
    env = {**os.environ, **task, "SLURM_JOB_ID": job_id}
    done = subprocess.run(["bash", "-c", text], env=env, timeout=30, check=False)
    assert done.returncode == 75
    assert (slurm_control / "control").read_text() == "requeue 36_3\n"
    assert 'squeue --noheader --job="$this_job"' in text


@pytest.mark.parametrize("status", [0, 1, 2, 3, 4])
def test_a_job_ends_as_its_program_does(run_job_script, slurm_control, status):
    (slurm_control / "status").write_text(str(status))
    assert run_job_script().wait(30) == status
    assert not (slurm_control / "control").exists()  # not requeued


def test_a_restarted_job_does_not_find_the_old_file_stop(
    run_job_script, slurm_control, submit_folder
):
    folder = submit_folder / "results" / "study" / "jobs" / "0001"
    (folder / "STOP-7").touch()
    assert run_job_script(SLURM_RESTART_COUNT="1").wait(30) == 0
    assert recorded_environment(slurm_control)["DSGD_BENCH_STOP"] == str(
        folder / "STOP-7"
    )
    assert not (folder / "STOP-7").exists()


@pytest.mark.parametrize("message", ["2030-01-01T00:00:00", "N/A", ""])
def test_the_end_of_the_job_is_asked_for_where_slurm_does_not_tell(
    run_job_script, slurm_control, message
):
    (slurm_control / "end").write_text(message)
    assert run_job_script(TZ="UTC").wait(30) == 0
    # 2030 starts 21915 days after 1970 (60 years with 15 leap days)
    expected = str(21915 * 86400) if message.startswith("2030") else None
    assert recorded_environment(slurm_control).get("SLURM_JOB_END_TIME") == expected


def test_the_end_of_the_job_is_taken_from_slurm_where_it_tells(
    run_job_script, slurm_control
):
    (slurm_control / "end").write_text("2030-01-01T00:00:00")
    assert (
        run_job_script(SLURM_JOB_END_TIME="12345", SLURM_EXPORT_ENV="NONE").wait(30)
        == 0
    )
    seen = recorded_environment(slurm_control)
    assert seen["SLURM_JOB_END_TIME"] == "12345"
    assert seen["SRUN_CPUS_PER_TASK"] == "2"
    assert "SLURM_EXPORT_ENV" not in seen  # or srun would not export the environment


# --- submission ---


def test_trials_are_grouped_by_size_in_the_studys_order(submit_folder):
    submission = build_submission(submit_folder)
    groups = submit.plan_submission(submission).groups
    assert [group.ranks for group in groups] == [1, 4]
    for group in groups:
        same = [
            trial for trial in submission.study.trials if trial.ranks == group.ranks
        ]
        assert list(group.trials) == same


def test_core_hours_are_cores_times_hours(submit_folder):
    one, four = submit.plan_submission(build_submission(submit_folder)).groups
    assert four.seconds == pytest.approx(3 * TRIAL_SECONDS)
    # 4 ranks of 2 cores; the jobs may last an hour
    assert four.core_hours == pytest.approx(3 * TRIAL_SECONDS * 8 / 3600)
    assert four.max_core_hours == pytest.approx(8.0)
    assert one.max_core_hours == pytest.approx(2.0)
    replace_in_file(
        submit_folder / "machine.toml",
        ("cores_per", "exclusive = true\narray = 2\ncores_per"),
    )
    _, four = submit.plan_submission(build_submission(submit_folder)).groups
    # two whole nodes, each with room for 3 ranks of 2 cores; two such jobs
    assert four.core_hours == pytest.approx(3 * TRIAL_SECONDS * 12 / 3600)
    assert four.max_core_hours == pytest.approx(24.0)


def test_a_duration_that_is_not_known_is_not_invented(
    submit_folder, slurm_control, capsys
):
    replace_in_file(
        submit_folder / "study.toml", ('mode = "emulated"\nseconds = 0.36', "")
    )
    run_submit("--dry-run")
    out = capsys.readouterr().out
    assert "unknown core-hours estimated, 10 at most" in out
    assert "warning" not in out


def test_a_group_that_cannot_end_in_time_is_warned_of(
    submit_folder, slurm_control, capsys
):
    # 114 s must fit into a job of 180 s minus a stop margin of 90 s
    replace_in_file(submit_folder / "machine.toml", ("01:00:00", "00:03:00"))
    run_submit("--dry-run")
    warning = " ".join(capsys.readouterr().out.split())
    assert (
        "3 trials on 4 ranks take about 114 s in total, more than 1 x (180 s" in warning
    )
    replace_in_file(
        submit_folder / "machine.toml",
        ("cores_per_rank", "restarts = 1\ncores_per_rank"),
    )
    run_submit("--dry-run")
    assert "warning" not in capsys.readouterr().out


def test_a_rehearsal_prints_scripts_and_leaves_no_trace(
    submit_folder, slurm_control, capsys
):
    run_submit("--dry-run")
    out = capsys.readouterr().out
    assert out.count("#!/bin/bash\n") == 2
    assert "6 trials, 0.317 core-hours estimated, 10 at most" in out  # 3 x 38 s x (8+2)
    assert submitted_folders(slurm_control) == []
    assert not (submit_folder / "results").exists()


def test_a_rehearsal_needs_no_slurm(submit_folder, monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    run_submit("--dry-run")


def test_a_job_keeps_what_it_reads_as_it_was(submit_folder, slurm_control):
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


def test_a_job_has_the_users_own_code_as_it_was(submit_folder, slurm_control):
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
    trials = read_study(folder / "study.toml").trials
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


def test_nothing_is_sent_twice_while_a_job_waits_or_runs(
    submit_folder, slurm_control, capsys
):
    run_submit()
    assert len(submitted_folders(slurm_control)) == 2
    capsys.readouterr()
    for state in ("PENDING", "RUNNING", "COMPLETING", "SUSPENDED", "REQUEUE_HOLD"):
        (slurm_control / "queue").write_text(f"101|{state}\n102|{state}\n")
        run_submit()
        out = capsys.readouterr().out
        assert "nothing to submit: 6 in pending or running jobs" in out
    assert len(submitted_folders(slurm_control)) == 2


def test_only_what_is_missing_is_sent_when_jobs_have_ended(
    submit_folder, slurm_control
):
    run_submit()
    submission = build_submission(submit_folder)
    by_size = {n: [t for t in submission.study.trials if t.ranks == n] for n in (1, 4)}
    for trial in (*by_size[1], by_size[4][0]):
        write_marker(submission, trial, "READY")
    (slurm_control / "queue").write_text("101|COMPLETED\n102|TIMEOUT\n")
    run_submit()
    assert submitted_folders(slurm_control)[2:] == ["0003-4-ranks"]
    listed = submission.folder / "jobs" / "0003-4-ranks" / "trials.txt"
    left = {trial_id(trial): naming.description(trial) for trial in by_size[4][1:]}
    assert records.read_trial_list(listed) == left


def write_marker(submission, trial, name, text=""):
    folder = submission.folder / trial_id(trial)
    folder.mkdir(parents=True)
    (folder / name).write_text(text)
    if name == "READY":
        with h5py.File(folder / "trace.h5", "w") as trace:
            trace.attrs["dsgd_fabric"] = "mpi"


def test_failed_trials_can_be_sent_alone(submit_folder, slurm_control, capsys):
    submission = build_submission(submit_folder)
    broken, done = submission.study.trials[0], submission.study.trials[1]
    write_marker(submission, broken, "ERROR", "rank 2 raised ValueError\n")
    write_marker(submission, done, "READY")
    run_submit("--failed")
    assert submitted_folders(slurm_control) == [f"0001-{broken.ranks}-ranks"]
    listed = (
        submission.folder / "jobs" / submitted_folders(slurm_control)[0] / "trials.txt"
    )
    assert listed.read_text() == f"{trial_id(broken)} {naming.description(broken)}\n"
    assert "not submitted: 1 finished, 4 not failed\n" in capsys.readouterr().out
    run_submit("--failed")  # now it belongs to a job
    assert len(submitted_folders(slurm_control)) == 1
    run_submit()  # the rest
    assert len(submitted_folders(slurm_control)) == 3


def test_legacy_trials_are_sent_again_only_on_request(
    submit_folder, slurm_control, capsys
):
    (submit_folder / "study.toml").write_text(
        STUDY + "[measure]\ntarget = { loss = 0.1 }\n"
    )
    submission = build_submission(submit_folder)
    legacy = submission.study.trials[0]
    for trial in submission.study.trials:
        write_marker(submission, trial, "READY")
        folder = submission.folder / trial_id(trial)
        Job(submission.study.name, trial, submission.machine).write(folder / "job.json")
        with h5py.File(folder / "trace.h5", "w") as file:
            file.attrs["dsgd_schema_version"] = 8 if trial is legacy else 9
    run_submit()
    run_submit("--rerun-legacy", "--dry-run")
    assert "not submitted: 5 finished" in capsys.readouterr().out
    assert (submission.folder / trial_id(legacy) / "READY").exists()
    run_submit("--rerun-legacy")
    run_submit("--rerun-legacy")
    (job,) = submitted_folders(slurm_control)
    listed = submission.folder / "jobs" / job / "trials.txt"
    assert listed.read_text() == f"{trial_id(legacy)} {naming.description(legacy)}\n"
    assert (submission.folder / "_superseded" / trial_id(legacy) / "trace.h5").exists()


def rename_to_legacy_ids(submission):
    """Rename every trial folder to an earlier version's id; return the names."""
    places = {}
    for number, trial in enumerate(submission.study.trials):
        folder = submission.folder / trial_id(trial)
        if folder.exists():
            Job(submission.study.name, trial, submission.machine).write(
                folder / "job.json"
            )
            places[trial_id(trial)] = f"{number:012x}"
            folder.rename(submission.folder / places[trial_id(trial)])
    return places


def test_what_an_earlier_version_finished_is_neither_sent_nor_missing(
    submit_folder, slurm_control
):
    submission = build_submission(submit_folder)
    done, broken = submission.study.trials[:2]
    write_marker(submission, done, "READY")
    write_marker(submission, broken, "ERROR", "it broke\n")
    assert len(rename_to_legacy_ids(submission)) == 2
    result = submit.plan_submission(submission)
    assert result.finished == 1
    assert sum(len(group.trials) for group in result.groups) == 5
    requested = status.read_status(submission.folder, submission.study)
    assert requested.counts == {"finished": 1, "failed": 1, "missing": 4}
    assert requested.reasons == {trial_id(broken): "it broke"}
    assert status.read_status(submission.folder).counts == {"finished": 1, "failed": 1}


def test_what_a_job_of_an_earlier_version_holds_is_not_sent_again(
    submit_folder, slurm_control
):
    submission = build_submission(submit_folder)
    held = submission.study.trials[0]
    write_marker(submission, held, "STOPPED")
    (was,) = rename_to_legacy_ids(submission).values()
    run_submit()
    for path in submission.folder.glob("jobs/*/submitted.json"):
        path.write_text(path.read_text().replace(trial_id(held), was))
    (slurm_control / "queue").write_text("101|RUNNING\n102|RUNNING\n")
    assert submit.plan_submission(submission).held == 6
    assert status.read_status(submission.folder, submission.study).counts == {
        "queued": 6
    }


def test_what_sbatch_refuses_is_not_recorded(submit_folder, slurm_control, capsys):
    (slurm_control / "refusal").write_text(
        "sbatch: error: invalid partition specified: fast\n"
        "sbatch: error: Batch job submission failed: Invalid partition name\n"
    )
    run_submit(expected=cli.USAGE_ERROR)
    message = capsys.readouterr().err
    assert "invalid partition specified: fast" in message
    assert "check slurm.partition" in message
    assert message.count("\n") == 1
    jobs = submit_folder / "results" / "study" / "jobs"
    assert [path.name for path in jobs.iterdir()] == [trial_folder.LOCK]
    (slurm_control / "refusal").unlink()
    run_submit()
    assert (
        len(submitted_folders(slurm_control)) == 3
    )  # the rejected job and both others


def test_without_slurm_there_is_one_sentence(
    submit_folder, monkeypatch, tmp_path, capsys
):
    monkeypatch.setenv("PATH", str(tmp_path))
    run_submit(expected=cli.USAGE_ERROR)
    assert "sbatch is not on the PATH" in capsys.readouterr().err


def test_known_bugs_are_warned_of_before_core_hours_are_spent(
    submit_folder, slurm_control, capsys, monkeypatch
):
    def foreseen(ranks, nodes, variables):
        return [f"seen on {ranks} ranks of {nodes} nodes"] if nodes > 1 else []

    monkeypatch.setattr(mpi_bugs, "bugs_of_planned_job", foreseen)
    replace_in_file(submit_folder / "machine.toml", ('"srun"', '"true"'))
    run_submit("--dry-run")
    assert "known bug: seen on 4 ranks of 2 nodes" in capsys.readouterr().err


def test_a_machine_without_slurm_takes_no_jobs(submit_folder, slurm_control, capsys):
    (submit_folder / "machine.toml").write_text("watchdog = 60")
    run_submit(expected=cli.USAGE_ERROR)
    assert "machine.toml has no [slurm] or [local] table" in capsys.readouterr().err


@pytest.mark.slow
def test_of_two_submissions_at_once_only_one_sends(
    submit_folder, slurm_control, capsys
):
    (slurm_control / "wait").touch()  # sbatch does not answer yet
    arguments = ["submit", "study.toml", "--machine", "machine.toml"]
    first = subprocess.Popen(
        [sys.executable, "-m", "dsgd_bench", *arguments],
        stdout=subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": str(TEMPLATES_FOLDER.parent)},
    )
    wait_for(slurm_control / "sent")
    run_submit(expected=cli.USAGE_ERROR)
    assert "another dsgd-bench submit is running" in capsys.readouterr().err
    (slurm_control / "wait").unlink()
    first.communicate(timeout=60)
    assert first.returncode == 0
    assert submitted_folders(slurm_control) == ["0001-1-ranks", "0002-4-ranks"]


def test_a_submission_from_within_a_job_does_not_hand_that_job_on(
    slurm_control, monkeypatch, tmp_path
):
    for name in ("SLURM_JOB_ID", "SLURM_JOB_END_TIME", "SLURM_CONF"):
        monkeypatch.setenv(name, "7")
    message = queue.run_command(["env"]).stdout
    assert "SLURM_CONF=7" in message
    assert "SLURM_JOB" not in message


# --- the queue ---


def test_a_job_is_looked_for_in_the_queue_then_in_accounts_then_one_by_one(
    slurm_control,
):
    (slurm_control / "queue").write_text("1|PENDING\n2|RUNNING\n9|RUNNING\n")
    (slurm_control / "accounting").write_text("3|CANCELLED by 0\n")
    (slurm_control / "known").write_text(
        "JobId=4 JobName=a JobState=TIMEOUT Reason=x\n"
    )
    assert queue.query_job_states(["1", "2", "3", "4"]) == {
        "1": "pending",
        "2": "running",
        "3": "cancelled",
        "4": "timeout",
    }


def test_without_accounting_the_controller_is_asked_and_forgets(slurm_control):
    (slurm_control / "known").write_text("JobId=4 JobState=COMPLETED Reason=None\n")
    assert queue.query_job_states(["4"]) == {"4": "completed"}
    (slurm_control / "known").unlink()
    assert queue.query_job_states(["4"]) == {"4": "gone"}


def test_an_array_is_as_alive_as_its_liveliest_element(slurm_control):
    (slurm_control / "queue").write_text("1|COMPLETED\n1|RUNNING\n1|PENDING\n")
    assert queue.query_job_states(["1"]) == {"1": "running"}
    (slurm_control / "queue").write_text("1|COMPLETED\n1|PENDING\n")
    assert queue.query_job_states(["1"]) == {"1": "pending"}
    (slurm_control / "queue").write_text("1|COMPLETED\n1|FAILED\n")
    assert queue.query_job_states(["1"]) == {"1": "completed, failed"}


def test_of_a_requeued_job_accounts_say_the_last_state(slurm_control):
    (slurm_control / "accounting").write_text("5|REQUEUED\n5|COMPLETED\n6_1|FAILED\n")
    assert queue.query_job_states(["5", "6"]) == {"5": "completed", "6": "failed"}


def test_nothing_is_sent_when_the_queue_does_not_answer(
    submit_folder, slurm_control, capsys
):
    run_submit()
    (slurm_control / "queue").unlink()  # then squeue fails
    run_submit(expected=cli.USAGE_ERROR)
    assert "squeue failed" in capsys.readouterr().err
    assert len(submitted_folders(slurm_control)) == 2


# --- status ---


@pytest.mark.slow
def test_status_counts_every_trial_once_and_says_why_some_failed(
    submit_folder, slurm_control, capsys
):
    run_submit()
    submission = build_submission(submit_folder)
    one = [trial for trial in submission.study.trials if trial.ranks == 1]
    four = [trial for trial in submission.study.trials if trial.ranks == 4]
    (slurm_control / "queue").write_text("101|COMPLETED\n102|RUNNING\n")
    write_marker(submission, one[0], "READY")
    write_marker(submission, one[1], "STOPPED", "the job was about to end\n")
    write_marker(submission, four[0], "ERROR", "rank 3 raised ValueError: [x]\nmore\n")
    write_marker(submission, four[1], trial_folder.LEASE)
    capsys.readouterr()
    for arguments in (["results/study"], ["study.toml", "--results", "results"]):
        assert dispatch.main(["status", *arguments]) == 0
        out = capsys.readouterr().out
        assert re.findall(r"^ +1 +(\w+)", out, re.MULTILINE) == [
            "finished",
            "failed",
            "stopped",
            "running",
            "queued",
            "missing",
        ]
        assert re.search(r"101 +completed +1 +1 +3 +1 ", out)
        assert re.search(r"102 +running +4 +2 +3 +0 ", out)
        assert f"({trial_id(four[0])}) failed: rank 3 raised ValueError: [x]\n" in out
        assert "more" not in out


def test_status_of_a_folder_without_trials_is_refused(
    submit_folder, slurm_control, capsys
):
    (submit_folder / "empty").mkdir()
    assert dispatch.main(["status", "empty"]) == cli.USAGE_ERROR
    assert "contains no trials and no jobs" in capsys.readouterr().err


def test_status_before_anything_was_run_says_that_all_is_missing(
    submit_folder, slurm_control, capsys
):
    assert dispatch.main(["status", "study.toml"]) == 0
    assert re.search(r"^ +6 +missing", capsys.readouterr().out, re.MULTILINE)


# --- parts of a study ---


def test_a_study_can_be_cut_down_to_some_ranks(submit_folder):
    study = read_study(submit_folder / "study.toml")
    assert {trial.ranks for trial in config.on_ranks(study, [4]).trials} == {4}
    assert config.on_ranks(study, [1, 4]) == study
    with pytest.raises(ConfigError, match="no trial on 3 ranks: choose from 1, 4"):
        config.on_ranks(study, [3])


def test_a_study_can_be_cut_down_to_a_list_of_trials(submit_folder):
    study = read_study(submit_folder / "study.toml")
    path = submit_folder / "trials.txt"
    path.write_text(
        f"{trial_id(study.trials[2])} what it is\n\n{trial_id(study.trials[0])}\n"
    )
    kept = config.listed(study, path).trials
    assert kept == (study.trials[0], study.trials[2])  # in the study's order
    path.write_text("0123456789ab\n")
    with pytest.raises(ConfigError, match="lists no trial of"):
        config.listed(study, path)
    with pytest.raises(ConfigError, match="cannot be read"):
        config.listed(study, submit_folder / "none.txt")
