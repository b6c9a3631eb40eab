"""The core algorithms on real builds of MPI libraries, with all data sent through MPI.

Every job runs in the environment of ``MPI=system``, on three ranks: on one host, or on
two emulated hosts, so that one pair of ranks shares a host and the others do not. Only
the whole benchmark runs on three and four hosts, with one rank each.
"""

import csv
import os
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from dsgd_bench.host import processes
from dsgd_bench.host.environment import THREAD_VARIABLES
from dsgd_bench.study.ranks.launch import YIELD_VARIABLES
from tests.integration.hosts.virtual_hosts import SCRIPT, Hosts, start_hosts
from tests.integration.kernels import on_host
from tests.integration.libraries.builds import (
    BUILDS,
    DEBIAN,
    PREFIXES,
    SYSTEM_PYTHON,
    Build,
)
from tests.support.emulated_cuda import build as emulator
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

RANKS = 3
TIMEOUT_SECONDS = 540
ALGORITHMS = ("allreduce", "adpsgd", "dasgd", "sgp", "odsgd")
SHORTENED = (
    "study.repeats=1",
    'slowdown=[{kind="constant", ranks=[0], factor=3, mode="added"}]',
    "study.budget.seconds=0.5",
    "problem.batch=2",
    "problem.samples=64",
    "measure.sample=4",
    "compute.device=cpu",
    "benchmark.round_seconds=1000",  # no trial is omitted on a busy machine
)
ON_GPUS = (
    "benchmark.gradients=emulated",
    "compute.device=cuda",
    "compute.seconds=0.02",
    "problem.dimension=4096",
    "problem.layers=8",
    "study.budget.steps=24",
    "study.budget.seconds=1000",
    "study.repeats=1",
    "slowdown.kind=none",
    "benchmark.round_seconds=1000",
)
"""Trials that end after a number of steps, so that a busy machine shortens none."""
TINY_TRIALS = (
    "benchmark.gradients=emulated",
    "compute.device=cpu",
    "compute.seconds=0.02",
    "problem.dimension=70000",
    "study.budget.steps=12",
    "study.repeats=1",
    "benchmark.round_seconds=1000",
)
"""Every row and condition, with a model whose traffic the report still checks."""
ON_SHARED_CORES = {
    **YIELD_VARIABLES["mpich"],
    **YIELD_VARIABLES["openmpi"],
    **dict.fromkeys(THREAD_VARIABLES, "1"),
    "OMPI_ALLOW_RUN_AS_ROOT": "1",
    "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM": "1",
    "OMPI_MCA_hwloc_base_binding_policy": "none",
    "PRTE_MCA_hwloc_default_binding_policy": "none",
}
ON_ONE_HOST = {
    "UCX_NET_DEVICES": "lo",
    "OMPI_MCA_rmaps_base_oversubscribe": "1",
    "PRTE_MCA_rmaps_default_mapping_policy": ":oversubscribe",
}

WITHOUT_WINDOWS = (DEBIAN, 2)
"""Open MPI 4 has no thread-safe RMA over TCP."""


def cell(build: str, host_count: int, *marks: pytest.MarkDecorator) -> object:
    if host_count > 1:
        marks += (pytest.mark.hosts,)
    return pytest.param((build, host_count), marks=marks, id=f"{build}-{host_count}")


@dataclass
class Site:
    """A build of an MPI library, and the hosts that its launcher uses."""

    build: Build
    host_count: int
    launcher: list[object]
    folder: Path

    def run(self, *arguments: object) -> tuple[int, str]:
        """Run a Python module on all ranks; return the exit status and the output."""
        log = self.folder / "log.txt"
        ranks = max(RANKS, self.host_count)
        command = ["timeout", "-k", 10, TIMEOUT_SECONDS, *self.launcher, "-n", ranks]
        command += [SYSTEM_PYTHON, "-m", "mpi4py", "-m", *arguments]
        variables = os.environ | ON_SHARED_CORES | self.build.environment()
        variables |= ON_ONE_HOST if self.host_count == 1 else {}
        variables["PYTHONPATH"] = os.pathsep.join([str(ROOT)] * 2)  # mpi4py drops one
        status = processes.run(list(map(str, command)), variables, log)
        output = log.read_text(errors="replace")
        assert status != 124, f"the job hangs:\n{output}"
        return status, output

    def run_standard(self) -> tuple[int, str]:
        """Run a short form of the small standard benchmark inside one MPI job."""
        options = [word for change in SHORTENED for word in ("--set", change)]
        options += ["--size", "small", "--transport", "mpi", "--results", self.folder]
        return self.run("dsgd_bench", "run", "standard", *options)


@pytest.fixture
def hosts() -> Iterator[Hosts]:
    hosts = Hosts(f"t{os.getpid()}-")
    yield hosts
    if hosts.namespaces():
        hosts.script("down")


@pytest.fixture
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Site:
    name, host_count = request.param
    build = BUILDS[name]
    if not (build.is_installed and SYSTEM_PYTHON.exists()):
        pytest.skip(f"{build.package} is not installed; see make install-libraries")
    launcher: list[object] = ["mpiexec"]
    if host_count > 1:
        hosts = request.getfixturevalue("hosts")
        layout = "-n", host_count, "--ranks-per-host", -(-RANKS // host_count)
        start_hosts(hosts, *layout, "--bandwidth", "none")
        launcher = [SCRIPT, "--prefix", hosts.prefix, "run", "ctl", "mpiexec"]
    return Site(build, host_count, launcher, tmp_path)


@pytest.mark.parametrize(
    "site",
    [
        cell("openmpi-ucx", 1, pytest.mark.ci),
        *(cell(build, 1) for build in BUILDS if build != "openmpi-ucx"),
        *(cell(build, 2) for build in BUILDS if (build, 2) != WITHOUT_WINDOWS),
    ],
    indirect=True,
)
def test_contracts_hold(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    # osc/rdma can deadlock whenever this buffer is full.
    monkeypatch.setenv("OMPI_MCA_osc_rdma_buffer_size", "256")
    status, output = site.run("tests.integration.libraries.contracts", *ALGORITHMS)
    assert status == 0, output
    assert f"library: {(PREFIXES / site.build.package).resolve()}/" in output
    assert f"window: {site.build.variables.get('OMPI_MCA_osc', '')}" in output
    assert f"hosts: {site.host_count}" in output
    assert set(re.findall(r"holds: (\S+)", output)) == set(ALGORITHMS)


@pytest.mark.parametrize(
    "site", [cell("openmpi-ucx", 1), cell("openmpi-rdma", 1)], indirect=True
)
def test_threads_lose_no_update(site: Site) -> None:
    tests = ROOT / "tests/integration/mpi/test_threads.py"
    forms = "adpsgd-shared or osgp or dasgd or odsgd-colocated"
    options = "--with-mpi", "-q", "-p", "no:cacheprovider", "-k", forms
    status, output = site.run("pytest", tests, *options)
    assert status == 0, output
    assert "6 passed" in output, output


@pytest.mark.parametrize(
    "site", [cell(DEBIAN, 1), cell("mpich-ofi", 2), cell("mvapich", 2)], indirect=True
)
def test_standard_benchmark_runs(site: Site) -> None:
    """The next test runs the benchmark on the other builds."""
    status, output = site.run_standard()
    assert status == 0, output
    assert "FOM trials_finished 11 count" in output


@pytest.mark.parametrize(
    "site",
    [cell("openmpi-ucx", 4), cell("openmpi-rdma", 3), cell("mpich-ucx", 3)],
    indirect=True,
)
def test_all_conditions_run_on_several_hosts_with_few_open_files(site: Site) -> None:
    # a third of the repeats, and a quarter of the usual soft limit
    site.launcher = ["prlimit", "--nofile=256:", *site.launcher]
    options = [word for change in TINY_TRIALS for word in ("--set", change)]
    options += ["--verbose", "--results", site.folder]
    status, output = site.run("dsgd_bench", "run", "standard", *options)
    assert status == 0, output
    with (site.folder / "standard" / "summary.csv").open() as file:
        configs = list(csv.DictReader(file))
    assert {config["row"] for config in configs} == set(ALGORITHMS), output
    assert "damaged" not in {config["validity"] for config in configs}, output
    is_inflated = site.build.variables.get("OMPI_MCA_osc") == "rdma"
    assert ("osc/rdma inflates" in " ".join(output.split())) == is_inflated, output


@pytest.mark.parametrize(
    "site", [cell("openmpi-ucx", n) for n in (1, 2)], indirect=True
)
def test_standard_benchmark_runs_on_gpus_with_the_cuda_module_of_ucx(
    site: Site,
) -> None:
    if on_host.COMPILER is None:
        pytest.skip("there is no g++ to compile the emulated GPUs")
    emulator.load_kernels()
    for name in ("libcuda.so.1", "libnvidia-ml.so.1"):
        (site.folder / name).symlink_to(emulator.libcuda_library())
    variables = {
        "LD_LIBRARY_PATH": f"{site.folder}:{PREFIXES / site.build.package / 'lib'}",
        "UCX_TLS": "tcp,self,cuda_copy",
        "PRETENDED_NODES": "2" if site.host_count == 1 else "0",
    }
    site.build = replace(site.build, variables=site.build.variables | variables)
    options = [word for change in ON_GPUS for word in ("--set", change)]
    options += ["--results", site.folder]
    program = "tests.integration.libraries.gpu_rank"
    status, output = site.run(program, "run", "standard", *options)
    assert status == 0, output
    assert set(re.findall(r"cudaHostRegister returned (\d+)", output)) == {"712"}
    assert not re.search("stream race|UCX +(ERROR|WARN)", output), output
    with (site.folder / "standard" / "summary.csv").open() as file:
        valid = [x for x in csv.DictReader(file) if x["validity"] == "valid"]
    assert {each["row"] for each in valid} == set(ALGORITHMS), output
    for each in valid:
        is_direct = each["row"] == "allreduce" or each["form"].startswith("colocated")
        assert each["gpu_path"] == ("nccl" if is_direct else "staged")
        assert (float(each["staging [1]"]) == 0.0) == is_direct
    assert "transport: NCCL over TCP sockets" in " ".join(output.split())


@pytest.mark.parametrize("site", [cell(*WITHOUT_WINDOWS)], indirect=True)
def test_library_without_windows_is_rejected_with_a_remedy(site: Site) -> None:
    status, output = site.run_standard()
    assert status != 0
    assert re.search("cannot create an RMA window .*: use Open MPI 5", output), output
    assert "Traceback" not in output
