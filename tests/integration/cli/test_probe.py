"""The ``probe`` command on real ranks: its tables, and its profile in a simulation."""

import subprocess
import sys
from pathlib import Path

import pytest

from dsgd_bench.spec import machine_profile
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.ranks import launch
from tests.integration.cli.command_line import TIMEOUT_SECONDS

SHORT = ("-m", "8:4K", "-i", "5", "-x", "1")


def run_probe(dsgd_bench, ranks: int, *argv: str) -> subprocess.CompletedProcess[str]:
    python = sys.executable
    return subprocess.run(
        [
            *launch.launcher_command(ranks, Machine(), python),
            *(python, "-m", "mpi4py", "-m", "dsgd_bench", "probe", *argv),
        ],
        cwd=dsgd_bench.folder,
        env=launch.launcher_environment(
            ranks, Machine(), python, dsgd_bench.environment()
        ),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_SECONDS,
        check=False,
    )


def nothing_written(folder: Path) -> bool:
    return not list(folder.glob("*.json*"))


@pytest.mark.slow
@pytest.mark.library
def test_measured_profile_works_in_a_simulation(dsgd_bench):
    process = run_probe(dsgd_bench, 2, *SHORT, "-f", "-z", "90")
    assert process.returncode == 0, process.stderr
    path = dsgd_bench.folder / "profile.json"
    result = machine_profile.read_profile(path)
    assert result.ranks == 2
    assert {"mlp", "resnet20", "quadratic"} <= set(result.gradients)
    assert process.stdout.startswith("# dsgd-bench probe")
    assert "Asynchronous RMA progress" in process.stdout
    assert "# intra-node pair: put" in process.stdout
    assert "Latency P90" in process.stdout
    assert process.stdout.rstrip().endswith("wrote profile.json")
    assert "near: get_accumulate: finished" in process.stderr

    study = dsgd_bench.study()
    simulated = dsgd_bench("simulate", study, "--profile", path)
    assert simulated.returncode == 0, simulated.stderr
    assert "tiny, simulated" in simulated.stdout
    rejected = dsgd_bench("simulate", study, "--profile", path, "--ranks", "3")
    assert rejected.returncode == 2
    assert "'profile' was measured on one node with 2 ranks" in rejected.stderr


def test_rejects_a_single_rank(dsgd_bench):
    process = dsgd_bench("probe", *SHORT)
    assert process.returncode == 2
    assert process.stderr.startswith("dsgd-bench: probe needs at least 2 ranks")
    assert process.stderr.count("\n") == 1
    assert nothing_written(dsgd_bench.folder)


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (("-m", "4K"), "use MIN:MAX"),
        ((*SHORT, "-o", "none/p.json"), "none/p.json cannot be written"),
    ],
)
@pytest.mark.slow
def test_invalid_options_give_one_error_for_all_ranks(dsgd_bench, argv, message):
    process = run_probe(dsgd_bench, 2, *argv)
    assert process.returncode == 2
    assert process.stderr.count("dsgd-bench: ") == 1
    assert message in process.stderr
    assert "Traceback" not in process.stderr
    assert nothing_written(dsgd_bench.folder)
