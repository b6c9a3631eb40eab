"""Shared fixtures for running contract tests on simulated ranks or on MPI ranks.

Without MPI, a test that takes `world` (and `size`, if the number of ranks matters) runs
on the virtual fabric for every rank count in `SIZES`. Under ``mpiexec`` with
``--with-mpi``, the same test runs on one rank and on all ranks. Tests that do not need
MPI are then deselected, so that they are not repeated on every rank.
"""

import gc
import os
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from threadpoolctl import threadpool_limits

from dsgd_bench.arrays import blocks, compiled, vectors
from dsgd_bench.errors import DsgdError
from dsgd_bench.host import environment
from dsgd_bench.host.garbage import collection_paused
from tests.selection import (
    add_derived_markers,
    choose_sample,
    describe,
    may_run_on_ranks,
)
from tests.support.kernel_paths import using_path
from tests.support.sweeps import SAMPLE_VARIABLE
from tests.support.worlds import SIZES, MpiRanks, VirtualRanks

TESTS = Path(__file__).resolve().parent
ON_REQUEST = {
    TESTS / "integration" / name
    for name in (
        *("browser", "gpu", "hosts", "kernels", "libraries", "mpi"),
        *("nccl", "simgrid", "slurm", "wheel"),
    )
}

ALL = 0
"""Rank count that means all launched ranks."""

QUICK_SIZE = 3
"""Tests on more simulated ranks than this are marked slow."""

SIZE_MARKERS = {1: [pytest.mark.one_rank], 3: [pytest.mark.three_ranks]}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--sample",
        action="store_const",
        const="all",
        help="run one of the selected cases of each test function, as CI does",
    )
    parser.addoption(
        "--sample-slow",
        action="store_const",
        const="slow",
        dest="sample",
        help="like --sample, but keep all cases that are not marked slow",
    )


def pytest_configure(config: pytest.Config) -> None:
    if among := config.getoption("sample"):
        os.environ[SAMPLE_VARIABLE] = among
    # Hide this site's Slurm, or a virtual cluster that other tests have started. Inside
    # a job, mpiexec may need it.
    if "SLURM_JOB_ID" not in os.environ:
        os.environ["SLURM_CONF"] = os.devnull


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "world" not in metafunc.fixturenames:
        return
    if not may_run_on_ranks(metafunc.definition.path):
        pytest.fail("add `world` to the arguments, or MPI ranks will omit this file")
    with_mpi = metafunc.config.getoption("--with-mpi", default=False)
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
            marks=SIZE_MARKERS.get(size, [])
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


@pytest.fixture(scope="session")
def device() -> Any:
    """Return the GPU, or skip the test with a reason if the GPU or CuPy is missing."""
    try:
        from dsgd_bench.arrays import cuda
    except DsgdError as error:
        pytest.skip(str(error))
    if not cuda.cupy.cuda.is_available():
        pytest.skip("there is no CUDA device, or no driver for it")
    return cuda.Gpu(0)


@pytest.fixture(params=compiled.available_paths())
def kernel_path(request: pytest.FixtureRequest) -> Iterator[str]:
    """Run the test on NumPy and on every instruction set that this machine has."""
    with using_path(request.param):
        yield request.param


@pytest.fixture
def small_blocks(monkeypatch: pytest.MonkeyPatch) -> int:
    """Set the block size to 32 bytes; return a float64 length that spans two blocks."""
    monkeypatch.setattr(vectors, "BLOCK_BYTES", 32)
    assert len(blocks(np.zeros(6))) == 2
    return 6


@pytest.fixture(autouse=True, scope="session")
def one_thread_for_products() -> Iterator[None]:
    """Use one BLAS thread, so that parallel tests do not compete for cores.

    With one thread per core in every test process, a ResNet-20 gradient takes ten times
    the CPU time, and minutes on a loaded machine. An environment variable is not used
    because the commands and ranks that tests start would inherit it.
    """
    with threadpool_limits(1, "blas"):
        yield


@pytest.fixture(scope="module")
def any_trace_is_valid() -> Iterator[None]:
    """Disable trace verification, for modules that use the toy traces of `synthetic`.

    Toy traces would fail it: for example, they have no clock errors, and their last
    step is not truncated at the end of the budget. These modules test the rest of the
    report.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dsgd_bench.analysis.verification.invariants.CHECKS", ())
        yield


@pytest.fixture(scope="module")
def few_figures() -> Iterator[None]:
    """Omit the per-case figures from reports, since they take half a second to draw.

    This is for modules that check numbers or study-level figures.
    """
    from dsgd_bench.report.figures import registry

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(registry, "CASE_FIGURES", ())
        yield


@pytest.fixture
def command(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> Callable[..., tuple[object, str]]:
    """Return a function that runs ``dsgd-bench`` in-process for its status and stderr.

    Exceptions that the command does not handle propagate to the test, just as a user
    would see a traceback.
    """
    from dsgd_bench.cli import dispatch

    monkeypatch.chdir(tmp_path)
    for name in environment.THREAD_VARIABLES:  # commands set these variables
        monkeypatch.setenv(name, "1")

    def run(*words: object) -> tuple[object, str]:
        try:
            status: object = dispatch.main([str(word) for word in words])
        except SystemExit as refused:  # raised by argparse
            status = refused.code
        return status, capsys.readouterr().err

    return run


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector from scanning the imported modules again and again."""
    with collection_paused():
        result = yield
        gc.collect()
        gc.freeze()
    return result


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Ignore suites that need ranks, root or extra packages, unless they are named.

    MPI ranks also ignore the files that have no test for them.
    """
    with_mpi = config.getoption("--with-mpi", default=False)
    if with_mpi and collection_path.match("test_*.py"):
        return None if may_run_on_ranks(collection_path) else True
    if collection_path not in ON_REQUEST or (
        with_mpi and collection_path.name == "mpi"
    ):
        return None
    named = any(path.is_relative_to(collection_path) for path in named_paths(config))
    return None if named else True


def named_paths(config: pytest.Config) -> set[Path]:
    folder = config.invocation_params.dir
    return {(folder / word.partition("::")[0]).resolve() for word in config.args}


def is_default_run(config: pytest.Config) -> bool:
    """Return whether this is a plain ``pytest`` or ``pytest tests``."""
    selected = config.option.markexpr or config.option.keyword
    return named_paths(config) <= {TESTS, TESTS.parent} and not selected


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(
    config: pytest.Config, items: list[pytest.Item]
) -> Generator[None, None, None]:
    """Derive markers before ``-m`` and ``-k`` are applied, and sample afterwards."""

    def keep(wanted: Callable[[pytest.Item], object]) -> None:
        config.hook.pytest_deselected(items=[i for i in items if not wanted(i)])
        items[:] = filter(wanted, items)

    if config.getoption("--with-mpi", default=False):
        keep(lambda item: item.get_closest_marker("mpi"))
    elif is_default_run(config):
        keep(lambda item: not item.get_closest_marker("slow"))
    add_derived_markers(items)
    yield
    if among := config.getoption("sample"):
        sample = choose_sample(map(describe, items), among)
        keep(lambda item: item.nodeid in sample)
