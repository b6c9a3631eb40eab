"""Fixture that runs checks on MPI ranks; see `tests.support.rank_jobs`."""

from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial

import pytest

from tests.support.rank_jobs import RankJob, SharedJob


@pytest.fixture(scope="module")
def shared_job() -> Iterator[SharedJob]:
    with closing(SharedJob()) as shared:
        yield shared


@pytest.fixture
def job(
    request: pytest.FixtureRequest, shared_job: SharedJob
) -> Callable[[int, str], RankJob]:
    """Return ``job(ranks, module)``, one launch for all cases of a test function."""
    return partial(shared_job.get, request.function)
