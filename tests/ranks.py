"""Pytest plugin that runs tests on simulated ranks or on MPI ranks.

Without MPI, a test that takes `world` (and `size`, if the number of ranks matters) runs
on the virtual fabric for every rank count in `SIZES`. Under ``mpiexec`` with
``--with-mpi``, the same test runs on one rank and on all ranks. Only rank 0 prints, and
a test fails if it fails on any rank.
"""

import faulthandler
import os
import re
import sys
from collections.abc import Generator
from functools import cache
from pathlib import Path
from time import monotonic, sleep
from typing import Any

import pytest

from dsgd_bench import arrays
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment, shared_memory
from dsgd_bench.study.ranks.launch import OPENMPI_WHEEL_VARIABLES, YIELD_VARIABLES
from tests.support.worlds import (
    DEVICE_VARIABLE,
    POLL_SECONDS,
    SIZES,
    MpiRanks,
    VirtualRanks,
)

ALL = 0
"""Rank count that means all launched ranks."""

QUICK_SIZE = 3
"""Tests on more simulated ranks than this are marked slow."""

GRACE_SECONDS = 60
"""Time that a rank whose test has failed waits for the others, before it aborts."""

OUTCOMES = ("passed", "skipped", "failed")
"""The outcomes of a test, from best to worst."""


@cache
def may_run_on_ranks(file: Path) -> bool:
    """Return whether a file names the fixture `world` or the marker ``mpi``."""
    return bool(re.search(rb"\bworld\b|mark\.mpi\b", file.read_bytes()))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Keep MPI ranks from importing the files that have no test for them."""
    if config.option.with_mpi and collection_path.match("test_*.py"):
        return None if may_run_on_ranks(collection_path) else True
    return None


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "world" not in metafunc.fixturenames:
        return
    if not may_run_on_ranks(metafunc.definition.path):
        pytest.fail("add `world` to the arguments, or MPI ranks will omit this file")
    with_mpi = metafunc.config.option.with_mpi
    marks = [pytest.mark.mpi] if with_mpi else []
    world = MpiRanks() if with_mpi else VirtualRanks()
    if "size" not in metafunc.fixturenames:
        metafunc.parametrize("world", [pytest.param(world, marks=marks, id=world.kind)])
        return
    sizes = (1, ALL) if with_mpi else SIZES
    cases = [
        pytest.param(
            world,
            size,
            marks=([pytest.mark.one_rank] if size == 1 else [])
            + ([pytest.mark.slow] if size > QUICK_SIZE else marks),
            id=f"{world.kind}-{size or 'all'}",
        )
        for size in sizes
    ]
    metafunc.parametrize(("world", "size"), cases, indirect=["size"])


@pytest.fixture
def size(request: pytest.FixtureRequest) -> int:
    if request.param != ALL:
        return int(request.param)
    from mpi4py import MPI

    return int(MPI.COMM_WORLD.size)


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    if config.option.with_mpi or "PYTEST_XDIST_WORKER" in os.environ:
        # A rank that spins would take its core from another rank or test.
        for variables in YIELD_VARIABLES.values():
            os.environ.update(variables | os.environ)
    if not config.option.with_mpi:
        return
    if Path(sys.executable).with_name("ompi_info").exists():
        os.environ.update(OPENMPI_WHEEL_VARIABLES | os.environ)
    environment.limit_threads()
    capture_only_python_output(config)
    shared_memory.register_rank()
    from mpi4py import MPI

    shared_memory.update_record()
    world = MPI.COMM_WORLD
    # pytest-mpi skips tests if there are too few ranks, which would look like success.
    if (launched := environment.launcher_world_size()) and world.size == 1 < launched:
        raise pytest.UsageError(
            f"{launched} ranks were launched, but this one is alone: use the mpiexec "
            f"of the MPI library {environment.libmpi_path()}"
        )
    if world.rank:
        config.option.xmlpath = None
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    config.pluginmanager.register(MpiSession(world.Dup()))


def capture_only_python_output(config: pytest.Config) -> None:
    """Switch to ``--capture=sys``, or the message of an aborting rank would be lost.

    pytest starts capturing before it loads this plugin, so the option comes too late.
    """
    if config.option.capture == "fd":
        capture = config.pluginmanager.getplugin("capturemanager")
        capture.stop_global_capturing()
        capture._method = "sys"
        capture.start_global_capturing()
        capture.suspend_global_capture()


class MpiSession:
    """Hooks that give the pytest processes of all ranks the same results."""

    def __init__(self, comm: Any) -> None:
        self.comm = comm

    def pytest_runtest_setup(self) -> None:
        if os.environ.get(DEVICE_VARIABLE, "").startswith("cuda"):
            try:
                arrays.get_device("cuda", self.comm.rank)
            except ConfigError as error:
                pytest.skip(str(error))

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Replace the report of a setup, call or teardown by the worst of any rank."""
        report = yield
        self.wait_for_all_ranks(report)
        outcomes = self.comm.allgather(report.outcome)
        if len(set(outcomes)) == 1:
            return report
        worst_rank = outcomes.index(max(outcomes, key=OUTCOMES.index))
        report.sections.append(("Outcome on each rank", ", ".join(outcomes)))
        config = item.config
        data = config.hook.pytest_report_to_serializable(config=config, report=report)
        data = self.comm.bcast(data, worst_rank)
        return config.hook.pytest_report_from_serializable(config=config, data=data)

    def wait_for_all_ranks(self, report: pytest.TestReport) -> None:
        """Wait without spinning; abort if this rank's failure blocks the others."""
        request, started = self.comm.Ibarrier(), monotonic()
        while not request.Test():
            if report.failed and monotonic() - started > GRACE_SECONDS:
                print(
                    f"\n{report.longreprtext}\n{report.nodeid} failed on rank "
                    f"{self.comm.rank}, and other ranks did not finish it",
                    file=sys.__stderr__,
                    flush=True,
                )
                sleep(1)  # the launcher drops output that it has not yet forwarded
                self.comm.Abort(1)
            sleep(POLL_SECONDS)

    def pytest_timeout_set_timer(self, settings: Any) -> None:
        """Print the stacks of a silenced rank before the time limit ends the job."""
        if self.comm.rank:
            seconds = 0.95 * settings.timeout
            faulthandler.dump_traceback_later(seconds, file=sys.__stderr__)

    def pytest_timeout_cancel_timer(self) -> None:
        faulthandler.cancel_dump_traceback_later()

    @pytest.hookimpl(trylast=True)
    def pytest_terminal_summary(self, terminalreporter: Any, exitstatus: int) -> None:
        if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            terminalreporter.write_line(
                "--with-mpi selects only tests with the fixture `world` or the marker "
                "`mpi`: run the others with plain pytest"
            )

    def pytest_unconfigure(self) -> None:
        """Let rank 0 finish its summary; a rank that exits with an error kills it."""
        sys.stdout.flush()
        self.comm.Barrier()
