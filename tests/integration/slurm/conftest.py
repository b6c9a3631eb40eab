"""Fixtures for a real Slurm cluster of four virtual nodes on this machine.

`jobs/emulate/slurm.sh` starts and stops the cluster once per session. A cluster that is
already running is used and left running. The interpreter that runs pytest determines
the MPI library: there is one environment per library.
"""

import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.slurm.virtual_cluster import (
    LAUNCHERS,
    TEST_SECONDS,
    Slurm,
    clean_environment,
    run_cluster_script,
)

HERE = Path(__file__).parent


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if HERE in item.path.parents:
            if "cluster" in item.fixturenames:
                item.add_marker(pytest.mark.slurm)
            # the thread method would exit pytest and leave the cluster running
            item.add_marker(pytest.mark.timeout(TEST_SECONDS, method="signal"))


@pytest.fixture(scope="session")
def cluster() -> Iterator[dict[str, str]]:
    """Provide the environment in which Slurm commands find the cluster."""
    for program in ("slurmctld", "slurmd", "srun", "munged"):
        if not shutil.which(program, path=f"{os.environ['PATH']}:/usr/sbin"):
            pytest.skip(f"there is no {program} on this machine")
    if os.geteuid():
        pytest.skip("only root can give every virtual node a host name of its own")
    was_up = run_cluster_script("status", check=False).returncode == 0
    try:
        if not was_up:
            run_cluster_script("up")
        found = re.search(r"SLURM_CONF='(.+)'", run_cluster_script("env").stdout)
        assert found
        yield {**clean_environment(), "SLURM_CONF": found[1]}
    finally:
        if not was_up:
            run_cluster_script("down")


@pytest.fixture
def slurm(cluster: dict[str, str], tmp_path: Path) -> Iterator[Slurm]:
    here = Slurm(cluster, tmp_path)
    try:
        yield here
    finally:
        here.cancel_all()


@pytest.fixture(params=LAUNCHERS)
def launcher(request: pytest.FixtureRequest) -> list[str]:
    """Return each launcher command that this environment's MPI supports."""
    return LAUNCHERS[request.param]
