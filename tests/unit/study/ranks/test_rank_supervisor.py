"""The parent process of a rank in the user's own MPI job."""

from types import SimpleNamespace

import pytest

from dsgd_bench.io.trial_folder import INTERRUPTED, TrialFolder
from dsgd_bench.study.ranks import rank_supervisor


@pytest.mark.parametrize(
    ("reason", "has_failed"),
    [(f"{INTERRUPTED}: SIGTERM", False), ("rank 1 raised", True), ("", True)],
)
def test_waits_for_the_reason_that_another_rank_is_writing(
    tmp_path, monkeypatch, reason, has_failed
):
    folder, sleeps = TrialFolder(tmp_path), []
    folder.error.touch()

    def sleep(seconds):
        sleeps.append(seconds)
        folder.error.write_text(reason)

    clock = SimpleNamespace(sleep=sleep, monotonic=lambda: sum(sleeps))
    monkeypatch.setattr(rank_supervisor, "time", clock)
    assert rank_supervisor._has_failed(folder) == has_failed
