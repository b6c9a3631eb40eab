"""Ranks of launchers that report no world size."""

import subprocess
import sys

import pytest

from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.ranks import launch
from tests.integration.cli.command_line import TIMEOUT_SECONDS

FAMILY = launch.mpi_family(launch.find_launcher("mpiexec", sys.executable))

pytestmark = pytest.mark.slow


@pytest.mark.skipif(FAMILY != "mpich", reason="only MPICH's mpiexec has -pmi-port")
def test_ranks_on_a_pmi_port_form_one_job(dsgd_bench):
    job = 2, Machine(), sys.executable
    study = dsgd_bench.argv("run", dsgd_bench.study(), "--set", "study.ranks=2")
    # With this variable, the ranks load MPI and initialize it in two steps.
    variables = dsgd_bench.environment(MPICH_GPU_SUPPORT_ENABLED="1")
    process = subprocess.run(
        [*launch.launcher_command(*job), "-pmi-port", *study],
        cwd=dsgd_bench.folder,
        env=launch.launcher_environment(*job, variables),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_SECONDS,
        check=False,
    )
    assert process.stdout.count("DSGD_BENCH_RESULT OK") == 1, process.stderr
    assert "another command" not in process.stderr


def test_the_first_process_is_not_advised_to_run_alone(dsgd_bench):
    study = dsgd_bench.study(), "--set", "study.ranks=2"
    process = dsgd_bench.start("run", *study, PALS_RANKID="0")
    _, message = process.communicate(timeout=TIMEOUT_SECONDS)
    assert process.returncode == 2
    assert "the launcher does not match the MPI library" in message
    assert "study.ranks=all" not in message


def test_the_second_process_reports_that_the_library_ignores_its_launcher(dsgd_bench):
    process = dsgd_bench.start("run", dsgd_bench.study(), PALS_RANKID="1")
    _, message = process.communicate(timeout=TIMEOUT_SECONDS)
    assert process.returncode == 2
    assert "the launcher does not match the MPI library" in message
    assert "PALS_RANKID=1" in message
    assert not (dsgd_bench.folder / "results").exists()
