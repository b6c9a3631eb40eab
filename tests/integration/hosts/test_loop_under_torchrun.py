"""A training loop that one torchrun per host starts, and restarts after a failure."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from importlib.util import find_spec

import pytest

from dsgd_bench.study.ranks import launch
from tests.integration.hosts.virtual_hosts import SCRIPT
from tests.support.paths import ROOT

SECONDS = 600
PROGRAM = [
    *("-m", "tests.integration.torch.ranks.loop_launch", "process_group_has_the_ranks"),
    *("a_killed_rank_resumes", "synchronous_algorithms_train"),
    "adpsgd_trains_through_windows",
]


def results(text):
    return {line for line in text.splitlines() if line.startswith("result:")}


@pytest.mark.slow
@pytest.mark.timeout(3 * SECONDS)
@pytest.mark.skipif(not find_spec("torch"), reason="PyTorch is an extra")
def test_two_hosts_give_the_numbers_of_mpiexec_after_a_restart(hosts, tmp_path):
    log = tmp_path / "mpiexec.txt"
    assert hosts.start(2, PROGRAM, log, seconds=SECONDS) == 0, log.read_text()
    variables = launch.launcher_environment(2, hosts.machine, sys.executable)
    variables["LOOP_CHECKPOINT_FOLDER"] = os.fspath(tmp_path)

    def run_node(node):
        command = [SCRIPT, "--prefix", hosts.prefix, "run", f"host{node + 1}"]
        command += ["timeout", str(SECONDS), sys.executable, "-m"]
        command += ["torch.distributed.run", "--nnodes=2", f"--node-rank={node}"]
        command += ["--master-addr=host1", "--max-restarts=1", *PROGRAM]
        return subprocess.run(
            command,
            cwd=ROOT,
            env=variables,
            capture_output=True,
            text=True,
            check=False,
        )

    with ThreadPoolExecutor(2) as pool:
        first, second = pool.map(run_node, range(2))
    assert (first.returncode, second.returncode) == (0, 0), first.stderr + second.stderr
    assert "resumed at step 4" in first.stdout
    assert "result: 1 of 2 ranks share memory" in results(first.stdout)
    assert results(first.stdout) == results(log.read_text())
