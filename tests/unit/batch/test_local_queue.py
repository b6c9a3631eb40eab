"""The local job queue runs jobs in order, regardless of how each one ends."""

import time

import pytest

from dsgd_bench.batch.local import VARIABLES
from dsgd_bench.study import stopping

# --- commands ---


def test_reads_the_end_time_of_a_local_job(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLES.end, str(int(time.time()) + 100))
    assert not stopping.is_stop_due(60.0)
    assert stopping.is_stop_due(140.0)
