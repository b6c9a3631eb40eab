"""Slurm job scripts: their contents, and their behavior when run with fake commands."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys

import pytest

from dsgd_bench import cli
from dsgd_bench.batch.groups import Submission
from dsgd_bench.cli import dispatch
from dsgd_bench.config import read_machine, read_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.batch import parse_time_limit
from tests.support.processes.slurm_jobs import (
    MACHINE,
    STUDY,
    TEMPLATES_FOLDER,
    build_submission,
    parse_sbatch_options,
    render_scripts,
    replace_in_file,
    submitted_folders,
    wait_for,
)

TEMPLATES = sorted(
    path.name
    for path in TEMPLATES_FOLDER.glob("*.sbatch.j2")
    if path.name != "base.sbatch.j2"
)


def is_valid_bash(text):
    done = subprocess.run(
        ["bash", "-n"], input=text, check=False, capture_output=True, text=True
    )
    return done.stderr == "" and done.returncode == 0


def test_ships_a_template_for_each_mpi_library():
    names = [name.removesuffix(".sbatch.j2") for name in TEMPLATES]
    assert names == ["cray", "intel", "mpich", "openmpi"]


@pytest.mark.parametrize("template", TEMPLATES)
def test_every_template_requests_the_allocation_and_runs_the_trials(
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
    assert not {"--account", "--array", "--requeue"} & set(options)
    assert "--exclusive" in options
    assert "--no-requeue" in options
    assert f"\n{shlex.quote(sys.executable)} -P -m dsgd_bench run " in large
    assert "--ranks 4 " in large
    assert "SRUN_CPUS_PER_TASK" in large
    single = parse_sbatch_options(small)
    assert (single["--nodes"], single["--ntasks"]) == ("1", "1")


@pytest.mark.parametrize("template", TEMPLATES)
def test_all_slurm_settings_appear_in_the_script(submit_folder, template):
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
            options = ["--mem=0", "--dependency=afterok:12", "--exclude=node[05,07]"]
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
    assert options["--exclude"] == "node[05,07]"
    assert options["--kill-on-invalid-dep"] == "yes"
    assert options["--cpus-per-task"] == "1"  # equals the thread count
    assert ("\nmodule purge\n" in text) == (template != "cray.sbatch.j2")
    submission = [
        *(["module purge"] if template != "cray.sbatch.j2" else []),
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


def test_launcher_daemons_started_by_srun_get_all_cores(submit_folder):
    replace_in_file(submit_folder / "machine.toml", ('"srun"', '"mpirun"'))
    assert not any(
        "SRUN_CPUS" in text for text in render_scripts(build_submission(submit_folder))
    )


def test_array_has_at_most_one_task_per_trial(submit_folder):
    replace_in_file(submit_folder / "machine.toml", ("cores_per_rank = 2", "array = 9"))
    assert (
        parse_sbatch_options(render_scripts(build_submission(submit_folder))[0])[
            "--array"
        ]
        == "1-3"
    )


@pytest.mark.parametrize(
    "name", [p.name for p in sorted(TEMPLATES_FOLDER.glob("slurm-*.toml"))]
)
def test_shipped_machine_files_render_valid_scripts(submit_folder, name):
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
def test_rejects_values_that_could_inject_commands(submit_folder, key, value):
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
def test_rejects_a_multi_line_preamble_entry(submit_folder, value, message):
    path = submit_folder / "machine.toml"
    path.write_text(MACHINE + f"preamble = [{value}]\n")
    with pytest.raises(ConfigError, match=rf"slurm\.preamble .*{message}"):
        read_machine(path)


def test_rejects_a_study_name_that_slurm_would_misparse(
    submit_folder, slurm_control, capsys
):
    (submit_folder / "study.toml").rename(submit_folder / "it's.toml")
    command = ["submit", "it's.toml", "--machine", "machine.toml"]
    assert dispatch.main(command) == cli.USAGE_ERROR
    assert "rename it without quotes" in capsys.readouterr().err
    assert submitted_folders(slurm_control) == []


def test_missing_template_error_lists_the_available_ones(submit_folder):
    replace_in_file(submit_folder / "machine.toml", ("mpich.sbatch", "mpich2.sbatch"))
    with pytest.raises(
        ConfigError, match=r"mpich2.* no such file.*intel\.sbatch\.j2, mpich"
    ):
        read_machine(submit_folder / "machine.toml")


@pytest.mark.parametrize(
    ("time_", "seconds"),
    [("90", 5400), ("00:01:30", 90), ("2-03:00:00", 183600), ("100:00:00", 360000)],
)
def test_parses_time_limits_as_slurm_does(time_, seconds):
    assert parse_time_limit(time_) == seconds


@pytest.mark.parametrize("time_", ["90:00", "1:60:00", "1h", "0", "-1", "1-12"])
def test_rejects_ambiguous_time_limits(submit_folder, time_):
    replace_in_file(submit_folder / "machine.toml", ("01:00:00", time_))
    with pytest.raises(ConfigError, match=r"slurm\.time is .*minutes"):
        read_machine(submit_folder / "machine.toml")


def test_rejects_a_time_limit_within_the_stop_margin(submit_folder):
    replace_in_file(submit_folder / "machine.toml", ("01:00:00", "00:01:30"))
    with pytest.raises(ConfigError, match="not longer than stop_margin"):
        read_machine(submit_folder / "machine.toml")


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


@pytest.mark.parametrize("signal_number", [signal.SIGUSR1, signal.SIGTERM])
@pytest.mark.parametrize("restarts", [0, 1, 2])
@pytest.mark.slow
def test_signal_stops_the_ranks_and_usr1_requeues_the_job(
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
def test_array_task_requeues_only_itself(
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
def test_the_job_fails_only_if_the_run_does(run_job_script, slurm_control, status):
    (slurm_control / "status").write_text(str(status))
    assert run_job_script().wait(30) == (0 if status == 4 else status)
    assert not (slurm_control / "control").exists()  # not requeued


def test_restarted_job_removes_the_old_stop_file(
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
def test_queries_the_end_time_if_slurm_does_not_set_it(
    run_job_script, slurm_control, message
):
    (slurm_control / "end").write_text(message)
    assert run_job_script(TZ="UTC").wait(30) == 0
    # 2030 starts 21915 days after 1970 (60 years with 15 leap days)
    expected = str(21915 * 86400) if message.startswith("2030") else None
    assert recorded_environment(slurm_control).get("SLURM_JOB_END_TIME") == expected


def test_keeps_the_end_time_that_slurm_sets(run_job_script, slurm_control):
    (slurm_control / "end").write_text("2030-01-01T00:00:00")
    assert (
        run_job_script(SLURM_JOB_END_TIME="12345", SLURM_EXPORT_ENV="NONE").wait(30)
        == 0
    )
    seen = recorded_environment(slurm_control)
    assert seen["SLURM_JOB_END_TIME"] == "12345"
    assert seen["SRUN_CPUS_PER_TASK"] == "2"
    assert "SLURM_EXPORT_ENV" not in seen  # or srun would not export the environment


def render_groups(folder, ranks, worker, node, options=""):
    """Return the options of the job for workers of several ranks."""
    study, machine = folder / "study.toml", folder / "machine.toml"
    study.write_text(STUDY.replace("[4, 1]", f"{ranks}\nranks_per_worker = {worker}"))
    machine.write_text(MACHINE.replace("node = 3", f"node = {node}") + options)
    (text,) = render_scripts(build_submission(folder))
    return parse_sbatch_options(text)


@pytest.mark.parametrize(
    ("ranks", "worker", "node"),
    [(12, 4, 8), (16, 4, 8), (10, 2, 4), (20, 4, 9), (18, "[2, 3]", 12), (7, 1, 4)],
)
def test_slurm_places_whole_workers_in_order(submit_folder, ranks, worker, node):
    """Slurm deals out planes in turn, and otherwise spreads the tasks evenly."""
    options = render_groups(submit_folder, ranks, worker, node)
    nodes = int(options["--nodes"])
    if plane := int(options.get("--distribution", "0").removeprefix("plane=")):
        placement = [rank // plane % nodes for rank in range(ranks)]
    else:
        placement = sorted(rank % nodes for rank in range(ranks))
    assert placement == sorted(placement)
    counts = [placement.count(each) for each in range(nodes)]
    assert 0 < min(counts) <= max(counts) <= node
    for size in map(int, re.findall(r"\d+", str(worker))):
        assert not any(count % size for count in counts)


def test_rejects_a_distribution_that_would_split_a_worker(submit_folder):
    option = 'options = ["--distribution=block"]'
    assert render_groups(submit_folder, 16, 4, 8, option)["--distribution"] == "block"
    with pytest.raises(ConfigError, match="needs --distribution=plane=8"):
        render_groups(submit_folder, 12, 4, 8, option)
