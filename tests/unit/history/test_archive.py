"""Results archive: exact round trips, no duplicates, and no use of unrelated files."""

import re
import sqlite3
from pathlib import Path

import pytest

from dsgd_bench.analysis.regressions import compare_runs
from dsgd_bench.cli import dispatch
from dsgd_bench.errors import TraceError
from dsgd_bench.history import archive, run_set
from tests.support import synthetic
from tests.support.paths import ROOT

pytestmark = pytest.mark.usefixtures("any_trace_is_valid")

DAYS = {"a": "2026-12-01T03:00:00Z", "b": "2026-12-02T03:00:00Z"}


def save_commit_runs(folder, commit, host="node1", *, noise=0.0, repeats=6):
    """Write the runs of one commit and return them as read back."""
    for repeat in range(repeats):
        toy = synthetic.make_trace(
            synthetic.make_trial(repeat=repeat), noise=noise, moments=200
        )
        toy.provenance |= {"commit": {"hash": commit * 40}, "time_utc": DAYS[commit]}
        toy.provenance["host"] = toy.provenance["host"] | {"name": host}
        synthetic.save(toy, folder / commit / "toy")
    return run_set.read_runs(folder / commit)


@pytest.fixture
def two_commit_archive(tmp_path):
    """Return an archive of two commits, the second on another host and slower."""
    path = tmp_path / "archive.db"
    assert archive.add_runs(path, save_commit_runs(tmp_path, "a")) == 6
    assert (
        archive.add_runs(path, save_commit_runs(tmp_path, "b", "node2", noise=0.2)) == 6
    )
    return path


@pytest.mark.slow
def test_what_is_kept_compares_as_its_results_do_and_is_there_once(
    two_commit_archive, tmp_path
):
    first, last = run_set.read_runs(tmp_path / "a"), run_set.read_runs(tmp_path / "b")
    assert archive.add_runs(two_commit_archive, first) == 0
    (direct,) = compare_runs(first.rows, last.rows)
    (change,) = compare_runs(
        archive.read_archive(two_commit_archive, ["a" * 7]).rows, last.rows
    )
    assert change.comparison == direct.comparison
    assert change.to_target
    assert change.significance is direct.significance


def test_days_commits_and_hosts_select_runs(two_commit_archive):
    def count(*words):
        return len(archive.read_archive(two_commit_archive, words).rows)

    assert count() == 12
    assert count("2026-12") == 12
    assert count("2026-12-01") == count("node1") == count("b" * 12) == 6
    assert count("2026-12-01", "node1") == 6
    for words in (["2026-12-01", "node2"], ["a"], ["nod"], [""]):
        with pytest.raises(TraceError, match=r"such as 2026-12-02 or b{12} or node2$"):
            archive.read_archive(two_commit_archive, words)


def test_a_name_with_the_mark_of_a_selection_is_a_name_if_it_is_there(tmp_path):
    path = tmp_path / "a@b.db"
    path.touch()
    assert archive.split_selectors(str(path)) == (path, [])
    assert archive.split_selectors(f"{path}@2026-12@node1") == (
        path,
        ["2026-12", "node1"],
    )
    assert archive.split_selectors("none@x") == (Path("none@x"), [])


def test_files_that_are_no_archive_of_this_version_are_refused(
    two_commit_archive, tmp_path
):
    def message(path, result):
        for use in (archive.read_archive, lambda path: archive.add_runs(path, result)):
            with pytest.raises(TraceError) as caught:
                use(path)
            assert str(caught.value).startswith(str(path))
        return str(caught.value)

    result = run_set.read_runs(tmp_path / "a")
    other = tmp_path / "other.db"
    other.write_text("no database, but a text " * 10)
    assert "is not an archive" in message(other, result)
    other.unlink()
    with sqlite3.connect(other) as base:
        base.execute("CREATE TABLE theirs (x)")
    base.close()
    assert "is not an archive" in message(other, result)
    other.write_bytes(two_commit_archive.read_bytes()[:9000])
    assert "is damaged or truncated" in message(other, result)
    assert "it is a folder, not a file" in message(tmp_path, result)
    with sqlite3.connect(two_commit_archive) as base:
        base.execute("PRAGMA user_version = 3")
    base.close()
    assert "has schema 3, and this version of dsgd-bench reads up to 2" in message(
        two_commit_archive, result
    )


@pytest.mark.slow
def test_another_process_that_writes_is_waited_for_and_then_named(
    two_commit_archive, tmp_path, monkeypatch
):
    monkeypatch.setattr(archive, "LOCK_TIMEOUT_SECONDS", 0.05)
    other = sqlite3.connect(two_commit_archive)
    other.execute("BEGIN IMMEDIATE")
    with pytest.raises(TraceError, match="is still locked by another process"):
        archive.add_runs(two_commit_archive, run_set.read_runs(tmp_path / "a"))
    assert archive.read_archive(two_commit_archive).rows, (
        "reading goes on until the other one is done"
    )
    other.close()


@pytest.mark.slow
def test_commands_keep_results_and_compare_with_them(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    save_commit_runs(tmp_path, "a")
    save_commit_runs(tmp_path, "b", noise=0.2)
    assert dispatch.main(["archive", "a", "b"]) == 0
    assert (
        "6 runs of b added to archive.db, 0 already archived\n"
        in capsys.readouterr().out
    )
    assert (
        dispatch.main(["compare", "archive.db@2026-12-01", "b", "--fail-above", "1%"])
        == 5
    )
    assert "FOM points_slower 1 count" in capsys.readouterr().out
    # the whole archive has two commits, and the latest run of each trial is used
    assert dispatch.main(["compare", "archive.db", "archive.db@node1"]) == 0
    message = capsys.readouterr().out
    assert "Excluded from archive.db: 6 earlier runs of trials" in message
    assert dispatch.main(["compare", "a@2026-12-01", "b"]) == 2


def test_the_page_describes_every_column():
    text = (ROOT / "docs" / "over-time.md").read_text()
    rows = re.findall(r"^\| `(\w+)` \| ([A-Z]+) \| (.+) \|$", text, re.M)
    assert rows == [(name, *column) for name, column in archive.COLUMNS.items()]
    assert f"`user_version` is {archive.SCHEMA_VERSION}" in text
