"""Fixtures that all tests share, and the plugins for ranks, cleanup and selection."""

import gc
import os
import sys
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
from tests.support.kernel_paths import using_path
from tests.support.paths import WITHOUT_MATPLOTLIB

pytest_plugins = ["tests.ranks", "tests.segments", "tests.selection"]


def pytest_configure() -> None:
    # Hide this site's Slurm, or a virtual cluster that other tests have started. Inside
    # a job, mpiexec may need it.
    if "SLURM_JOB_ID" not in os.environ:
        os.environ["SLURM_CONF"] = os.devnull
    # Helpers would compete with other tests, and would not see a test's patches.
    os.environ["DSGD_BENCH_MAX_PROCESSES"] = "1"
    # Only the tests of the estimated speedups pay for their seeds.
    os.environ["DSGD_BENCH_SIMULATED_SEEDS"] = "0"
    # Parallel tests disturb each other's trials.
    os.environ["DSGD_BENCH_DISTURBED_REPEATS"] = "0"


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


@pytest.fixture
def few_figures(monkeypatch: pytest.MonkeyPatch) -> None:
    """Omit the per-case and key figures from reports, which take seconds to draw."""
    monkeypatch.setattr("dsgd_bench.report.figures.registry.CASE_FIGURES", ())
    monkeypatch.setattr("dsgd_bench.report.figures.key.plans.FIGURES", ())


@pytest.fixture(scope="module")
def few_figures_in_module() -> Iterator[None]:
    """Omit them in a whole module and its fixtures; use this only in ``pytestmark``."""
    from dsgd_bench.report.figures import registry

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(registry, "CASE_FIGURES", ())
        yield


@pytest.fixture
def no_figures(monkeypatch: pytest.MonkeyPatch) -> None:
    """Omit all figures from reports, also in the commands that a test starts."""
    monkeypatch.setattr(
        "dsgd_bench.report.report._draw_figures", lambda *_, **__: ([], [])
    )
    monkeypatch.setenv("PYTHONPATH", str(WITHOUT_MATPLOTLIB), prepend=os.pathsep)


@pytest.fixture
def no_shuffling(monkeypatch: pytest.MonkeyPatch) -> None:
    """Skip the shuffling of the standard benchmark's samples, which have no data.

    At the size ``large``, it takes longer than a simulated trial.
    """
    monkeypatch.setattr(
        "dsgd_bench.problems.shards._shared_permutation",
        lambda samples, *_: np.broadcast_to(np.intp(0), samples),
    )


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


@pytest.fixture(autouse=True)
def _freeze_late_imports() -> Generator[None, None, None]:
    """Do likewise after a test that has imported a large library."""
    modules = len(sys.modules)
    yield
    if len(sys.modules) > modules + 200:
        gc.collect()
        gc.freeze()
