"""Trial folders: symbolic links, file ownership, and who may write when."""

import json
import multiprocessing
import os
import shutil
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import TraceError
from dsgd_bench.host import identity
from dsgd_bench.io import files
from dsgd_bench.io.trial_folder import (
    CHECKPOINT,
    CHECKPOINT_OLD,
    CHECKPOINT_PART,
    ERROR,
    JOB,
    LEASE,
    LOCK,
    LOG,
    READY,
    STOPPED,
    TRACE,
    TrialFolder,
    TrialOutcome,
)
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.network import PRESETS
from dsgd_bench.spec.trial import AlgorithmSpec, BudgetSpec, ProblemSpec, Study, Trial
from dsgd_bench.study import lock, outcomes, results_folder, simulation
from dsgd_bench.trace import checkpoint, trials

NOTES = "nobody else has a copy of this"
WRITE_FLAGS = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC


def tiny_trial(repeat: int = 0) -> Trial:
    return Trial(
        ranks=2,
        repeat=repeat,
        algorithm=AlgorithmSpec("allreduce"),
        problem=ProblemSpec("softmax"),
        budget=BudgetSpec(steps=1),
        network=PRESETS["ethernet-10"],
    )


def tiny_study(repeats: int = 1) -> Study:
    return Study("tiny", Path("tiny.toml"), tuple(map(tiny_trial, range(repeats))))


class SilentDisplay:
    def starting(self, *_: object) -> None: ...
    def evaluating(self, *_: object) -> None: ...
    def ended(self, *_: object) -> None: ...
    def running(self, *_: object) -> None: ...


def simulate_tiny_study(results: Path, repeats: int = 1) -> outcomes.StudyOutcome:
    return simulation.simulate_study(tiny_study(repeats), results, SilentDisplay())


def make_folder(folder: Path, *names: str) -> Path:
    folder.mkdir(parents=True, exist_ok=True)
    for name in names:
        (folder / name).touch()
    return folder


# -------------------------------------------------------------------- trial discovery


def test_finds_each_linked_trial_once(tmp_path: Path) -> None:
    results, far = tmp_path / "results", tmp_path / "far"
    one = make_folder(results / "smoke" / "one", READY)
    make_folder(far / "two", ERROR)
    make_folder(far / "study" / "three", JOB)
    make_folder(far / "campaign" / "deep" / "four", TRACE)
    (results / "smoke" / "two").symlink_to(far / "two")
    (results / "a-link-to-one").symlink_to(one)
    (results / "study").symlink_to(far / "study")
    (results / "campaign").symlink_to(far / "campaign")
    result = [
        each.path.relative_to(results).as_posix() for each in trials.find(results)
    ]
    assert result == ["campaign/deep/four", "smoke/one", "smoke/two", "study/three"]


def test_find_handles_cyclic_and_dangling_links(tmp_path: Path) -> None:
    one = make_folder(tmp_path / "smoke" / "one", READY)
    (tmp_path / "smoke" / "up").symlink_to(tmp_path)
    (one / "again").symlink_to(tmp_path / "smoke")
    (tmp_path / "itself").symlink_to("itself")
    (tmp_path / "nowhere").symlink_to("not/there")
    assert trials.find(tmp_path) == [TrialFolder(one)]


def test_find_limits_depth_below_link(tmp_path: Path) -> None:
    """A link may lead to a whole disk."""
    make_folder(tmp_path / "disk" / "a" / "b" / "c", READY)
    make_folder(tmp_path / "results")
    (tmp_path / "results" / "disk").symlink_to(tmp_path / "disk")
    assert trials.find(tmp_path / "results") == []
    assert len(trials.find(tmp_path)) == 1


@pytest.mark.parametrize(
    ("marks", "state"),
    [
        ([READY, ERROR], TrialOutcome.FINISHED),
        ([ERROR, STOPPED], TrialOutcome.FAILED),
        ([STOPPED], TrialOutcome.STOPPED),
        ([JOB], TrialOutcome.MISSING),
    ],
)
def test_ready_marker_overrides_other_markers(
    tmp_path: Path, marks: list[str], state: str
) -> None:
    assert TrialFolder(make_folder(tmp_path, *marks)).outcome == state


# ------------------------------------------------- only the suite's files are removed


def add_foreign_files(folder: Path) -> dict[str, str]:
    """Put unrelated files into a folder; return their contents."""
    result = {"notes.txt": NOTES, "data/rank-0000.h5": NOTES, "trace.h5.bak": NOTES}
    for name, text in result.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return result


def folder_contents(folder: Path, result: dict[str, str]) -> bool:
    return {name: (folder / name).read_text() for name in result} == result


def test_run_keeps_foreign_files_in_linked_folder(tmp_path: Path) -> None:
    """The trial folder is a link to a folder of unrelated files."""
    far = tmp_path / "far"
    result = add_foreign_files(far)
    make_folder(tmp_path / "tiny")
    (tmp_path / "tiny" / trial_id(tiny_trial())).symlink_to(far)
    assert simulate_tiny_study(tmp_path).finished == 1
    assert folder_contents(far, result)
    assert (far / TRACE).exists()


def test_rejects_linked_folder_with_reserved_names_but_no_job(
    tmp_path: Path,
) -> None:
    far = make_folder(tmp_path / "far")
    (far / LOG).write_text(NOTES)
    make_folder(tmp_path / "tiny")
    (tmp_path / "tiny" / trial_id(tiny_trial())).symlink_to(far)
    ((_, reason),) = simulate_tiny_study(tmp_path).failed
    assert f"is a link to {far}, which contains log.txt but no job.json" in reason
    assert (far / LOG).read_text() == NOTES


def test_clear_removes_only_run_files(tmp_path: Path) -> None:
    ours = (
        ERROR,
        STOPPED,
        LOG,
        TRACE,
        "rank-0000.h5",
        "rank-12345.h5",
        ".trace-17.h5",
        ".claim-host-17",
        ".clock-host-17",
        ".probe-17",
        f"{files.SCRATCH_PREFIX}0123abcd",
    )
    kept = (
        JOB,
        LOCK,
        LEASE,
        "rank-x.h5",
        "log.txt.old",
        "ready",
    )
    make_folder(tmp_path, *ours, *kept)
    for name in (
        CHECKPOINT,
        CHECKPOINT_OLD,
        CHECKPOINT_PART,
    ):
        make_folder(tmp_path / name, "rank-0000.h5")
    trials.clear(TrialFolder(tmp_path), checkpoints=False)
    left = {path.name for path in tmp_path.iterdir()}
    assert left == {*kept, CHECKPOINT, CHECKPOINT_OLD}
    trials.clear(TrialFolder(tmp_path), checkpoints=True)
    assert {path.name for path in tmp_path.iterdir()} == set(kept)


def test_clear_removes_links_but_not_targets(tmp_path: Path) -> None:
    far, folder = tmp_path / "far", make_folder(tmp_path / "trial", JOB)
    result = add_foreign_files(far)
    (folder / TRACE).symlink_to(far / "notes.txt")
    (folder / "rank-0000.h5").symlink_to(tmp_path / "nowhere")
    (folder / CHECKPOINT).symlink_to(far / "data")
    trials.clear(TrialFolder(folder), checkpoints=True)
    assert [path.name for path in folder.iterdir()] == [JOB]
    assert folder_contents(far, result)


@pytest.mark.parametrize("name", [LOG, ERROR, JOB, "rank-0000.h5"])
@pytest.mark.parametrize("make", [os.mkfifo, os.mkdir])
def test_clear_rejects_and_keeps_special_files(
    tmp_path: Path, name: str, make: Any
) -> None:
    make(tmp_path / name)
    make_folder(tmp_path, TRACE)
    with pytest.raises(TraceError, match=f"{name} is in the way"):
        trials.clear(TrialFolder(tmp_path), checkpoints=True)
    assert {path.name for path in tmp_path.iterdir()} == {name, TRACE}


def test_foreign_file_in_checkpoint_is_kept(tmp_path: Path) -> None:
    make_folder(tmp_path / CHECKPOINT, "rank-0000.h5", "notes.txt")
    checkpoint.discard(tmp_path)
    assert [path.name for path in tmp_path.rglob("*.*") if path.is_file()] == [
        "notes.txt"
    ]
    assert checkpoint.find(tmp_path) is None, "what is left is no checkpoint"


def test_one_unusable_folder_does_not_block_other_trials(tmp_path: Path) -> None:
    make_folder(tmp_path / "tiny")
    (tmp_path / "tiny" / trial_id(tiny_trial(1))).symlink_to(
        tmp_path / "nowhere" / "else"
    )
    (tmp_path / "tiny" / trial_id(tiny_trial(2))).write_text(NOTES)
    outcome = simulate_tiny_study(tmp_path, repeats=4)
    assert outcome.finished == 2
    assert {each.repeat for each, _ in outcome.failed} == {1, 2}
    assert all("cannot be written" in reason for _, reason in outcome.failed)
    assert (tmp_path / "tiny" / trial_id(tiny_trial(2))).read_text() == NOTES


# ----------------------------------------------------------- writes require the lease

WATCH: list[Any] = []
"""The active callback, if any, for every change to the file system."""


def _audited(event: str, arguments: tuple[Any, ...]) -> None:
    changes = event in {"os.mkdir", "os.remove", "os.rename", "os.rmdir", "os.truncate"}
    if event == "open" and isinstance(arguments[2], int):
        changes = bool(arguments[2] & WRITE_FLAGS)
    if changes and WATCH:
        WATCH[0](arguments[0])


sys.addaudithook(_audited)


@contextmanager
def watch_unleased_writes(folder: Path) -> Iterator[list[str]]:
    """Yield the names that are changed in a folder while nobody holds its lease."""
    early: list[str] = []
    busy: list[bool] = []

    def look(path: Any) -> None:
        if busy or not isinstance(path, str | os.PathLike):
            return
        busy.append(True)
        with suppress(ValueError):
            name = Path(os.fspath(path)).relative_to(folder).as_posix()
            if not (folder / LEASE).exists():
                early.append(name)
        busy.clear()

    WATCH.append(look)
    try:
        yield early
    finally:
        WATCH.clear()


def test_trial_folder_is_written_only_under_lease(
    tmp_path: Path,
) -> None:
    """Another process could otherwise delete probe and clock files that are in use."""
    folder = tmp_path / "tiny" / trial_id(tiny_trial())
    with watch_unleased_writes(folder) as early:
        make_folder(folder, "probe")
        assert set(early) == {".", "probe"}, "the watch sees what is written"
        early.clear()
        simulate_tiny_study(tmp_path)
    assert set(early) <= {".", LOCK, LEASE}
    with watch_unleased_writes(folder) as early:
        simulate_tiny_study(tmp_path)
    assert early == [], "finished trials are only looked at"


def test_rejected_lease_writes_only_lock_file(tmp_path: Path) -> None:
    folder = make_folder(tmp_path / "trial")
    claim = {"host": "far", "kernel": "another", "process": 1}
    (folder / LEASE).write_text(json.dumps(claim))
    before = {LOCK, LEASE}
    with lock.lock_folder(folder) as ours:
        assert not ours
        assert {path.name for path in folder.iterdir()} == before


def test_file_system_clock_is_read_through_unnamed_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another process clears the folder while this one reads the clock."""
    ask = os.fstat

    def interrupted(descriptor: int) -> os.stat_result:
        for path in tmp_path.iterdir():
            path.unlink()
        return ask(descriptor)

    monkeypatch.setattr(lock.os, "fstat", interrupted)
    assert results_folder.current_time(tmp_path) > 0
    assert not list(tmp_path.iterdir())


def test_folder_removed_before_locking_is_recreated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder, left, opens = tmp_path / "study" / "trial", [3], os.open

    def late(path: Any, *words: Any, **more: Any) -> int:
        if Path(path).name == LOCK and left[0]:
            left[0] -= 1
            shutil.rmtree(folder.parent)
        return opens(path, *words, **more)

    monkeypatch.setattr(lock.os, "open", late)
    with lock.lock_folder(folder) as ours:
        assert ours
        assert (folder / LEASE).exists()


def test_lock_on_removed_file_is_not_valid(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The folder is removed and recreated while the lock is being acquired."""
    folder, original, seen = (
        make_folder(tmp_path / "trial"),
        lock._try_flock,
        list[int](),
    )

    def late(descriptor: int) -> str:
        seen.append(descriptor)
        if len(seen) == 1:
            shutil.rmtree(folder)
            make_folder(folder, LOCK)
        return original(descriptor)

    monkeypatch.setattr(lock, "_try_flock", late)
    with lock.lock_folder(folder) as first, lock.lock_folder(folder) as second:
        assert first
        assert not second
    assert len(seen) == 3


def test_lease_of_another_owner_is_not_released(tmp_path: Path) -> None:
    with lock.lock_folder(tmp_path) as ours:
        assert ours
        (tmp_path / LEASE).write_text("of one who took us for dead")
    assert (tmp_path / LEASE).exists()


def test_lock_does_not_truncate_foreign_file(tmp_path: Path) -> None:
    (tmp_path / "notes").write_text(NOTES)
    (tmp_path / LOCK).symlink_to("notes")
    with lock.lock_folder(tmp_path):
        pass
    assert (tmp_path / "notes").read_text() == NOTES


def test_same_pid_in_another_container_is_different_owner(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Containers share the host name and kernel, and both number PIDs from 1."""
    monkeypatch.setattr(lock, "_try_flock", lambda _: lock.UNSUPPORTED)
    with lock.lock_folder(tmp_path) as first:
        assert first
        monkeypatch.setattr(
            identity, "read_namespace", lambda _: "of another container"
        )
        with lock.lock_folder(tmp_path) as second:
            assert not second


def run_shared_study(results: Path, repeats: int) -> tuple[int, int, list[str]]:
    outcome = simulate_tiny_study(results, repeats)
    return outcome.finished, outcome.locked, [why for _, why in outcome.failed]


@pytest.mark.slow
@pytest.mark.timeout(120)
def test_four_concurrent_runs_execute_each_trial_once(
    tmp_path: Path,
) -> None:
    repeats = 24
    with multiprocessing.get_context("spawn").Pool(4) as pool:
        ended = pool.starmap(run_shared_study, [(tmp_path, repeats)] * 4)
    assert [failed for *_, failed in ended] == [[]] * 4
    assert sum(finished for finished, *_ in ended) == repeats
    folders = list((tmp_path / "tiny").iterdir())
    assert Counter(TrialFolder(each).outcome for each in folders) == {
        TrialOutcome.FINISHED: repeats
    }
    kept = {READY, JOB, TRACE, LOCK}
    assert {path.name for folder in folders for path in folder.iterdir()} == kept


# ---------------------------------------------------------------------- written files


def test_job_is_written_atomically_and_not_over_special_file(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "fifo")
    with pytest.raises(TraceError, match="it is a FIFO"):
        Job("tiny", tiny_trial(), Machine()).write(tmp_path / "fifo")
    Job("tiny", tiny_trial(), Machine()).write(tmp_path / "job")
    assert Job.read(tmp_path / "job").trial == tiny_trial()


def test_rewritten_file_keeps_permissions(tmp_path: Path) -> None:
    (tmp_path / "private").touch(0o600)
    files.write_text(tmp_path / "private", "new")
    assert (tmp_path / "private").stat().st_mode & 0o777 == 0o600
