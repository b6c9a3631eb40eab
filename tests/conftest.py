"""The two worlds of the contracts: ranks in virtual time, or the ranks of MPI.

A test that takes `world` (and `size`, if the number of ranks matters) is run without
MPI on the virtual fabric for every number in `SIZES`. Under ``mpiexec`` with
``--with-mpi`` the same test runs on one rank and on all; what needs no MPI is then left
out, so that not every rank repeats it.
"""

import gc
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from threadpoolctl import threadpool_limits
from worlds import MpiRanks, VirtualRanks

from dsgd_bench.arrays import blocks, vectors
from dsgd_bench.errors import DsgdError
from dsgd_bench.host import environment
from dsgd_bench.testing.search import SIZES

TESTS = Path(__file__).resolve().parent
ON_REQUEST = {
    TESTS / name
    for name in ("gpu", "hosts", "kernels", "mpi", "simgrid", "slurm", "wheel")
}

ALL = 0
"""As many ranks as were launched."""

QUICK_SIZE = 3
"""Tests on more simulated ranks than this are marked slow."""


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "world" not in metafunc.fixturenames:
        return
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
            marks=[pytest.mark.slow] if size > QUICK_SIZE else marks,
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
    """The GPU; without one, or without CuPy, the test is skipped and says why."""
    try:
        from dsgd_bench.arrays import cuda
    except DsgdError as error:
        pytest.skip(str(error))
    if not cuda.cupy.cuda.is_available():
        pytest.skip("there is no CUDA device, or no driver for it")
    return cuda.Gpu(0)


@pytest.fixture
def small_blocks(monkeypatch: pytest.MonkeyPatch) -> int:
    """Let blocks have 32 bytes; return a length of float64 that has two of them."""
    monkeypatch.setattr(vectors, "BLOCK_BYTES", 32)
    assert len(blocks(np.zeros(6))) == 2
    return 6


@pytest.fixture(autouse=True, scope="session")
def one_thread_for_products() -> Iterator[None]:
    """Let tests that run side by side not wait for each other's threads.

    With a thread per core in each of them, a gradient of ResNet-20 took ten times as
    much of a processor, and on a loaded machine minutes. Not by a variable: commands
    and ranks that tests start would inherit it.
    """
    with threadpool_limits(1, "blas"):
        yield


@pytest.fixture(scope="module")
def any_trace_is_valid() -> Iterator[None]:
    """Switch verification off, for modules whose traces are the toys of `synthetic`.

    A toy has no clock errors, for instance, and its last step is not cut off where
    the budget ends. What else is said of it is what such a module is about.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dsgd_bench.analysis.verify.CHECKS", ())
        yield


@pytest.fixture(scope="module")
def few_figures() -> Iterator[None]:
    """Let reports have no figures of single cases, which take half a second to draw.

    For modules that look at numbers, or at a figure about whole studies.
    """
    from dsgd_bench.report import figures

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(figures, "OF_CASE", ())
        yield


@pytest.fixture
def command(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> Callable[..., tuple[object, str]]:
    """Return a function that runs ``dsgd-bench`` here, and gives status and errors.

    What the command does not understand comes out of it, as the traceback does that a
    user would see.
    """
    from dsgd_bench import cli

    monkeypatch.chdir(tmp_path)
    for name in environment.THREADS:  # which commands set
        monkeypatch.setenv(name, "1")

    def run(*words: object) -> tuple[object, str]:
        try:
            status: object = cli.main([str(word) for word in words])
        except SystemExit as refused:  # of argparse
            status = refused.code
        return status, capsys.readouterr().err

    return run


def pytest_collection_finish(session: pytest.Session) -> None:
    """Let garbage be looked for in what tests make, not among thousands of tests."""
    gc.collect()
    gc.freeze()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leave out the suites that need ranks, root or more packages, unless named."""
    return True if is_default_run(config) and collection_path in ON_REQUEST else None


def is_default_run(config: pytest.Config) -> bool:
    """Return whether this is a plain ``pytest`` or ``pytest tests``."""
    folder = config.invocation_params.dir
    named = {(folder / argument).resolve() for argument in config.args}
    selected = config.option.markexpr or config.option.keyword
    return named <= {TESTS, TESTS.parent} and not selected


def pytest_collection_modifyitems(
    config: pytest.Config, items: list[pytest.Item]
) -> None:
    if config.getoption("--with-mpi", default=False):
        items[:] = [item for item in items if item.get_closest_marker("mpi")]
    elif is_default_run(config):
        slow = {item for item in items if {"slow", "browser"} & markers_of(item)}
        config.hook.pytest_deselected(items=list(slow))
        items[:] = [item for item in items if item not in slow]


def markers_of(item: pytest.Item) -> set[str]:
    return {marker.name for marker in item.iter_markers()}
