"""Every launcher of every MPI library starts one MPI world across two nodes."""

import os
import re
import shlex
import subprocess
import sys

import pytest

from dsgd_bench.config import read_study
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.machine import read_machine
from dsgd_bench.io.trial_folder import ERROR, READY
from dsgd_bench.study.ranks import launch
from dsgd_bench.trace.reader import open_trace
from tests.integration.slurm.virtual_cluster import FAMILY, JOB_SECONDS, LAUNCHERS, ROOT
from tests.support.studies.small_study import on_two_nodes


@pytest.mark.library
def test_doctor_finds_one_world_on_two_nodes(slurm, launcher):
    machine = slurm.machine(launcher)
    job = slurm.submit(f"$PYTHON -m dsgd_bench doctor -n 4 --machine {machine}")
    slurm.wait(job)
    output = slurm.output(job)
    assert "4 started in one MPI job" in output, output
    assert launcher[0] in output, output


@pytest.mark.library
@pytest.mark.ci
def test_a_tiny_study_runs_over_two_nodes(slurm, launcher):
    machine = slurm.machine(launcher)
    study = slurm.write("tiny.toml", on_two_nodes())
    job = slurm.submit(f"$PYTHON -m dsgd_bench run {study} --machine {machine}")
    ended = slurm.wait(job)
    assert ended["JobState"] == "COMPLETED", slurm.output(job)
    (trial,) = read_study(study).trials
    folder = slurm.folder / "results" / "tiny" / trial_id(trial)
    assert (folder / READY).exists()
    trace = open_trace(folder / "trace.h5")
    assert (trace["steps_done"] > 0).all()
    assert list(trace["node"]) == [0, 0, 1, 1]


@pytest.mark.skipif(FAMILY != "mpich", reason="this Slurm has only the pmi2 plugin")
def test_the_core_contracts_hold_on_the_provider_chosen_for_srun(slurm):
    job = 4, read_machine(slurm.machine(LAUNCHERS["srun"])), sys.executable
    variables = launch.launcher_environment(*job, {"MPIR_CVAR_DEBUG_SUMMARY": "1"})
    words = ["env", *map("=".join, variables.items()), *launch.launcher_command(*job)]
    words += [sys.executable, "-m", "pytest", "--with-mpi"]
    words += ["-m", "core", f"{ROOT}/tests/algorithms/test_contracts.py"]
    number = slurm.submit(shlex.join(words))
    assert slurm.wait(number)["JobState"] == "COMPLETED", slurm.output(number)
    output = slurm.output(number)
    assert re.search(r"\d+ passed", output)
    assert re.search(r"libfabric provider: (\S+)", output)[1] != "sockets"


@pytest.mark.skipif(FAMILY != "mpich", reason="only the MPICH wheel gets a plugin")
def test_a_plain_srun_starts_the_wheel_under_pmi2(slurm):
    machine = slurm.machine(["srun", "-n", "{ranks}"])
    study = slurm.write("tiny.toml", on_two_nodes())
    job = slurm.submit(f"$PYTHON -m dsgd_bench run {study} --machine {machine}")
    assert slurm.wait(job)["JobState"] == "COMPLETED", slurm.output(job)


@pytest.mark.library
def test_srun_without_mpi_support_gives_a_clear_error(slurm):
    machine = slurm.machine(["srun", "--mpi=none", "-n", "{ranks}"])
    study = slurm.write("tiny.toml", on_two_nodes())
    job = slurm.submit(f"$PYTHON -m dsgd_bench run {study} --machine {machine}")
    ended = slurm.wait(job)
    assert ended["JobState"] == "FAILED"
    output = slurm.output(job)
    assert "Traceback" not in output
    (trial,) = read_study(study).trials
    folder = slurm.folder / "results" / "tiny" / trial_id(trial)
    reason = (folder / ERROR).read_text()
    assert "4 ranks were requested, but this MPI job has size 1" in reason
    assert "--mpi" in reason
    assert not (folder / READY).exists()


@pytest.mark.skipif(FAMILY != "mpich", reason="this Slurm has only the pmi2 plugin")
def test_a_direct_srun_command_gets_the_settings_of_submit(slurm):
    program = (
        "import os; from dsgd_bench.pytorch.job import user_loop; "
        "print(user_loop.connect().size, os.environ['MPIR_CVAR_CH4_NETMOD'])"
    )
    job = slurm.submit(f"srun --mpi=pmi2 -n 2 $PYTHON -c {shlex.quote(program)}")
    slurm.wait(job)
    assert slurm.output(job).count("2 ofi") == 2, slurm.output(job)


@pytest.mark.skipif(FAMILY != "mpich", reason="this Slurm has only the pmi2 plugin")
def test_a_study_runs_from_an_interactive_shell(slurm):
    machine = slurm.machine(LAUNCHERS["srun"])
    study = slurm.write("tiny.toml", on_two_nodes())
    run = f"{sys.executable} -m dsgd_bench run {study} --machine {machine}"
    srun = ["srun", "-N2", "--ntasks-per-node=2", "--mpi=pmi2"]
    keyboard, terminal = os.openpty()
    with open(keyboard, "wb", buffering=0) as keys, open(terminal, "wb") as screen:  # noqa: PTH123
        keys.write(f"{run} </dev/null >shell.out 2>&1; exit\n".encode())
        done = subprocess.run(
            [*srun, "--pty", "bash", "--norc"],
            cwd=slurm.folder,
            env=slurm.env,
            stdin=screen,
            stdout=subprocess.DEVNULL,
            timeout=JOB_SECONDS,
            check=False,
        )
    assert done.returncode in (0, 4), slurm.printed()
    assert "DSGD_BENCH_RESULT OK" in slurm.printed()


def list_nodes(slurm):
    """Return the node of each rank, for every trace in the cluster's folder."""
    traces = map(open_trace, slurm.folder.glob("results/*/*/trace.h5"))
    return [trace.provenance["slurm_nodes"] for trace in traces]


def test_large_messages_cross_exclusive_nodes_without_a_task_count(slurm):
    options = (
        "--algorithms=allreduce --slowdowns=large-messages --set=study.ranks=4 "
        "--set=large_messages.parameters=100000 --set=forms.accumulation=[1] "
        "--set=measure.target.loss=1.9 --set=study.budget.samples=120"
    )
    script = slurm.write(
        "exclusive.sh",
        f"#!/bin/sh\n{sys.executable} -m dsgd_bench run sweep {options}\n",
    )
    request = "--parsable", "--nodes=2", "--exclusive", "--time=5"
    slurm.wait(slurm.check_output("sbatch", *request, script).strip())
    layouts = list_nodes(slurm)
    assert layouts, slurm.printed()
    for first, second, third, fourth in layouts:
        assert first == second != third == fourth
    assert "The launcher put" not in slurm.printed()


@pytest.mark.skipif(FAMILY != "mpich", reason="this Slurm has only the pmi2 plugin")
@pytest.mark.parametrize("is_inside_job", [False, True])
def test_a_cyclic_distribution_is_numbered_by_node(slurm, is_inside_job):
    srun = [*LAUNCHERS["srun"], "--distribution=cyclic"]
    study = slurm.write("tiny.toml", on_two_nodes())
    run = f"$PYTHON -m dsgd_bench run {study}"
    if is_inside_job:
        run = f"{shlex.join(srun).replace('{ranks}', '4')} {run}"
    else:
        run += f" --machine {slurm.machine(srun)}"
    slurm.wait(slurm.submit(run))
    layouts = list_nodes(slurm)
    assert layouts, slurm.printed()
    for first, second, third, fourth in layouts:
        assert first == second != third == fourth
