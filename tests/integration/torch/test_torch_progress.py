"""A property test of runs that resume on other ranks; see `ranks.loop_progress`."""

import re
import subprocess
import sys

import pytest

from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.ranks import launch
from tests.support import warm_ranks
from tests.support.paths import ROOT
from tests.support.sweeps import sweep
from tests.support.user_scripts import TIMEOUT_SECONDS, shared_core_environment

pytest.importorskip("torch", "2.6", reason="fully_shard is public from PyTorch 2.6 on")


def run_launch(ranks, *arguments):
    command = ["timeout", str(TIMEOUT_SECONDS)]
    command += launch.launcher_command(ranks, Machine(), sys.executable)
    command += warm_ranks.module_command("tests.integration.torch.ranks.loop_progress")
    process = subprocess.run(
        [*command, *map(str, arguments)],
        cwd=ROOT,
        env=shared_core_environment(ranks),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    assert process.returncode == 0, process.stdout + process.stderr
    return re.findall(r"passed: (\S+)", process.stdout)


@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    ("sizes", "seeds"),
    [pytest.param((3, 1, 4, 2), 9, marks=pytest.mark.ci), ((2, 4, 1, 3), 126)],
)
def test_samples_and_rates_are_those_of_one_process(sizes, seeds, tmp_path):
    passed = []
    for number, ranks in enumerate(sizes):
        passed += run_launch(ranks, tmp_path, number, seeds)
    scripts = sweep(("allreduce", "allreduce-balanced", "diloco", "adpsgd"))
    assert sorted(passed) == sorted([*map(str, range(seeds)), *scripts])
