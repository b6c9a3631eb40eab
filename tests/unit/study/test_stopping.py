"""Stop conditions: a stop file, or the end of the batch job."""

import time
from pathlib import Path

import pytest

from dsgd_bench.batch.slurm import VARIABLES
from dsgd_bench.study import stopping

MARGIN = 60.0


@pytest.fixture(autouse=True)
def no_batch_job(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(stopping.STOP_VARIABLE, raising=False)
    monkeypatch.delenv(VARIABLES.end, raising=False)


def test_outside_of_jobs_nobody_stops() -> None:
    assert not stopping.may_be_stopped()
    assert not stopping.is_stop_due(MARGIN)
    with stopping.StopMonitor(MARGIN) as watch:
        assert not watch()


def test_a_file_says_stop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "STOP"
    monkeypatch.setenv(stopping.STOP_VARIABLE, str(file))
    assert stopping.may_be_stopped()
    assert not stopping.is_stop_due(MARGIN)
    file.touch()
    assert stopping.is_stop_due(MARGIN)


@pytest.mark.parametrize(("left", "due"), [(MARGIN + 20, False), (MARGIN - 20, True)])
def test_it_is_time_so_many_seconds_before_the_end_of_the_job(
    left: float, due: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(VARIABLES.end, str(int(time.time() + left)))
    assert stopping.may_be_stopped()
    assert stopping.is_stop_due(MARGIN) is due


def test_an_end_that_is_no_time_is_none(monkeypatch: pytest.MonkeyPatch) -> None:
    """Slurm reports such values for jobs without a time limit."""
    monkeypatch.setenv(VARIABLES.end, "Unknown")
    assert not stopping.is_stop_due(MARGIN)


def test_a_watch_notices_the_file_by_itself(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "STOP"
    monkeypatch.setenv(stopping.STOP_VARIABLE, str(file))
    monkeypatch.setattr(stopping, "POLL_SECONDS", 0.01)
    with stopping.StopMonitor(MARGIN) as watch:
        assert not watch()
        file.touch()
        until = time.monotonic() + 20
        while not watch():
            assert time.monotonic() < until
            time.sleep(0.01)
