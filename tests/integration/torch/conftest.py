"""Fixtures that run checks on MPI ranks; see `tests.support.processes.rank_jobs`."""

import gc
from collections.abc import Callable, Iterator
from contextlib import closing

import pytest

from tests.support import emulated_cuda
from tests.support.processes.rank_jobs import RankJob, SharedJob

# Importing PyTorch creates more objects than this, and an ordinary test leaves fewer.
MAX_UNFROZEN_OBJECTS = 150_000


@pytest.fixture(autouse=True)
def _freeze_again() -> Iterator[None]:
    """Freeze the imported modules again after a simulation, which unfreezes them.

    Each PyTorch problem is freed by a full collection, which would scan them all.
    """
    yield
    if len(gc.get_objects()) > MAX_UNFROZEN_OBJECTS:
        gc.collect()
        gc.freeze()


@pytest.fixture(scope="module")
def shared_job() -> Iterator[SharedJob]:
    with closing(SharedJob()) as shared:
        yield shared


@pytest.fixture
def job(shared_job: SharedJob) -> Callable[[int, str], RankJob]:
    """Return ``job(ranks, module)``, one launch for consecutive cases of a file."""
    return shared_job.get


@pytest.fixture
def gpu_job(shared_job: SharedJob) -> Callable[[int, str], RankJob]:
    """Return a function like `job`, whose ranks have a real or emulated GPU each."""
    torch = pytest.importorskip("torch", reason="PyTorch is not installed")

    def get(ranks: int, module: str) -> RankJob:
        gpus, reason = torch.cuda.device_count(), emulated_cuda.why_unavailable()
        if reason and gpus < ranks:
            pytest.skip(f"there are {gpus} GPUs for {ranks} ranks, and {reason}")
        return shared_job.get(ranks, module, on_gpus=True)

    return get
