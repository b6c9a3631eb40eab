"""Results archive: exact round trips, no duplicates, and no use of unrelated files."""

import lzma
import re
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from dsgd_bench.cli import dispatch
from dsgd_bench.errors import TraceError
from dsgd_bench.tools.bundles.publishing import PublishingPolicy
from dsgd_bench.tools.history import archive, provenance_diff, run_set
from tests.support.paths import DATA, ROOT
from tests.support.runs import synthetic
from tests.support.runs.timed_runs import compare_runs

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
    path, named = tmp_path / "archive.db", PublishingPolicy(names=True)
    first = save_commit_runs(tmp_path, "a")
    second = save_commit_runs(tmp_path, "b", "node2", noise=0.2)
    assert archive.add_runs(path, first, named) == 6
    assert archive.add_runs(path, second, named) == 6
    return path


@pytest.mark.usefixtures("any_trace_is_valid")
@pytest.mark.slow
def test_archived_runs_round_trip_without_duplicates(two_commit_archive, tmp_path):
    first, last = run_set.read_runs(tmp_path / "a"), run_set.read_runs(tmp_path / "b")
    assert archive.add_runs(two_commit_archive, first) == 0
    (direct,) = compare_runs(first.runs, last.runs)
    (change,) = compare_runs(
        archive.read_archive(two_commit_archive, ["a" * 7]).runs, last.runs
    )
    assert change.ratio == direct.ratio
    assert change.to_target
    assert change.significance is direct.significance


@pytest.mark.usefixtures("any_trace_is_valid")
def test_dates_commits_and_hosts_select_runs(two_commit_archive):
    def count(*words):
        return len(archive.read_archive(two_commit_archive, words).runs)

    assert count() == 12
    assert count("2026-12") == 12
    assert count("2026-12-01") == count("node1") == count("b" * 12) == 6
    assert count("2026-12-01", "node1") == 6
    for words in (["2026-12-01", "node2"], ["a"], ["nod"], [""]):
        with pytest.raises(TraceError, match=r"such as 2026-12-02 or b{12} or node2$"):
            archive.read_archive(two_commit_archive, words)


@pytest.mark.usefixtures("any_trace_is_valid")
def test_existing_file_name_may_contain_an_at_sign(tmp_path):
    path = tmp_path / "a@b.db"
    path.touch()
    assert archive.split_selectors(str(path)) == (path, [])
    assert archive.split_selectors(f"{path}@2026-12@node1") == (
        path,
        ["2026-12", "node1"],
    )
    assert archive.split_selectors("none@x") == (Path("none@x"), [])


@pytest.mark.usefixtures("any_trace_is_valid")
def test_rejects_other_files_and_newer_schemas(two_commit_archive, tmp_path):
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
        base.execute(f"PRAGMA user_version = {archive.SCHEMA_VERSION + 1}")
    base.close()
    assert (
        f"has schema {archive.SCHEMA_VERSION + 1}, and this version of dsgd-bench "
        f"reads up to {archive.SCHEMA_VERSION}"
    ) in message(two_commit_archive, result)


@pytest.mark.usefixtures("any_trace_is_valid")
@pytest.mark.slow
def test_locked_archive_times_out_with_an_error(
    two_commit_archive, tmp_path, monkeypatch
):
    monkeypatch.setattr(archive, "LOCK_TIMEOUT_SECONDS", 0.05)
    other = sqlite3.connect(two_commit_archive)
    other.execute("BEGIN IMMEDIATE")
    with pytest.raises(TraceError, match="is still locked by another process"):
        archive.add_runs(two_commit_archive, run_set.read_runs(tmp_path / "a"))
    assert archive.read_archive(two_commit_archive).runs, (
        "reading goes on until the other one is done"
    )
    other.close()


@pytest.mark.usefixtures("any_trace_is_valid")
@pytest.mark.slow
def test_archive_and_compare_commands_work_together(tmp_path, monkeypatch, capsys):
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
    assert dispatch.main(["compare", "archive.db", "archive.db@host1"]) == 0
    message = capsys.readouterr().out
    assert "Excluded from archive.db: 6 earlier runs of trials" in message
    assert dispatch.main(["compare", "a@2026-12-01", "b"]) == 2


@pytest.mark.usefixtures("any_trace_is_valid")
def test_manual_names_the_schema_version():
    text = (ROOT / "docs/reference/output.md").read_text()
    assert f"`user_version` is {archive.SCHEMA_VERSION}" in text


RELEASED = DATA / "published" / "fbbef06-archive.db.xz"

AFTER_3_26 = re.compile(
    r"sqlite_schema|RETURNING|\bSTRICT\b|NULLS (FIRST|LAST)|\biif\(|->|DROP COLUMN"
    r"|(RIGHT|FULL) (OUTER )?JOIN|GENERATED|MATERIALIZED|VACUUM INTO|unixepoch|json_"
    r"|FILTER \(|IS (NOT )?DISTINCT|table_list|trusted_schema",
    re.IGNORECASE,
)


@pytest.fixture
def released(tmp_path):
    path = tmp_path / "archive.db"
    path.write_bytes(lzma.decompress(RELEASED.read_bytes()))
    return path


@pytest.fixture
def new_runs(tmp_path, any_trace_is_valid):
    synthetic.save(synthetic.make_trace(synthetic.make_trial()), tmp_path / "toy")
    return run_set.read_runs(tmp_path / "toy")


def interrupted_copy(path, statement):
    """Return the files that a writer would leave if it were killed in a transaction."""
    copy = path.with_name("killed.db")
    with closing(sqlite3.connect(path, isolation_level=None)) as base:
        base.execute("PRAGMA cache_size = 1")
        base.execute("BEGIN IMMEDIATE")
        base.execute(statement)
        base.execute("CREATE TABLE filler AS SELECT zeroblob(500000)")
        for suffix in ("", "-journal"):
            shutil.copy(f"{path}{suffix}", f"{copy}{suffix}")
    return copy


def test_released_archive_is_read_and_extended(released, new_runs):
    before = archive.read_archive(released).runs
    assert sorted(run.trial.algorithm for run in before) == ["allreduce", "asgd"]
    assert archive.add_runs(released, new_runs) == 1
    assert len(archive.read_archive(released).runs) == 3


def test_reading_rolls_back_a_killed_writer(released):
    content = released.read_bytes()
    killed = interrupted_copy(released, "DELETE FROM run")
    assert killed.read_bytes() != content
    assert len(archive.read_archive(killed).runs) == 2
    assert killed.read_bytes() == content


def test_reports_journal_that_cannot_be_rolled_back(released):
    killed = interrupted_copy(released, "DELETE FROM run")
    with (
        pytest.raises(TraceError, match=r"copy it with killed\.db-journal"),
        archive._open_database(killed, "ro") as base,  # as on a read-only file system
    ):
        base.execute("SELECT * FROM run")


def test_archive_is_empty_if_its_first_writer_was_killed(tmp_path, new_runs):
    killed = interrupted_copy(tmp_path / "new.db", "CREATE TABLE run (id)")
    with pytest.raises(TraceError, match="has no runs"):
        archive.read_archive(killed)
    assert archive.add_runs(killed, new_runs) == 1


@pytest.mark.parametrize(
    "script",
    [
        "UPDATE run SET provenance = '{'",
        "UPDATE run SET machine = '[]'",
        "UPDATE run SET provenance = NULL",
        "UPDATE run SET time_per_epoch = 'fast'",
        "ALTER TABLE run RENAME COLUMN loss TO other",
        "ALTER TABLE run RENAME TO old; CREATE VIEW run AS SELECT * FROM old",
    ],
)
def test_damaged_rows_are_reported(released, script):
    with closing(sqlite3.connect(released)) as base:
        base.executescript(script)
    with pytest.raises(TraceError, match="is damaged"):
        archive.read_archive(released)


def test_secrets_stored_by_an_earlier_version_are_removed(released, new_runs):
    with closing(sqlite3.connect(released)) as base, base:
        base.execute("PRAGMA secure_delete = ON")
        machine = '{"local.preamble": "[\\"export KEY=dummy\\"]"}'
        base.execute("UPDATE run SET machine = ? WHERE algorithm = 'asgd'", [machine])
    earlier = archive.read_archive(released).runs
    added = archive.add_runs(released, new_runs)
    assert b"KEY=dummy" not in released.read_bytes()
    private = released.with_name(f"{released.name}.private")
    assert b"KEY=dummy" in private.read_bytes()
    assert len(archive.read_archive(private).runs) == len(earlier)
    runs = archive.read_archive(released).runs
    assert len(runs) == len(earlier) + added
    assert all(run.trial in [x.trial for x in runs] for run in earlier)


@pytest.mark.usefixtures("any_trace_is_valid")
def test_simultaneous_runs_on_numbered_hosts_stay_apart(tmp_path):
    path = tmp_path / "archive.db"
    first = save_commit_runs(tmp_path / "x", "a", repeats=1)
    second = save_commit_runs(tmp_path / "y", "a", "node2", noise=0.2, repeats=1)
    added = [archive.add_runs(path, runs) for runs in (first, second, second, first)]
    assert added == [1, 1, 0, 0]
    assert b"node2" not in path.read_bytes()
    stored = archive.read_archive(path).runs
    assert provenance_diff.find_differences(stored, second.runs) == {}


def test_no_statement_needs_more_than_sqlite_3_26(tmp_path, new_runs, monkeypatch):
    statements, connect = [], sqlite3.connect

    def traced(*args, **kwargs):
        base = connect(*args, **kwargs)
        base.set_trace_callback(statements.append)
        return base

    monkeypatch.setattr(sqlite3, "connect", traced)
    archive.add_runs(tmp_path / "new.db", new_runs)
    archive.read_archive(tmp_path / "new.db", ["host1"])
    assert any(each.startswith("CREATE TABLE") for each in statements)
    assert [each for each in statements if AFTER_3_26.search(each)] == []


def test_names_a_file_system_without_locks(tmp_path, new_runs, monkeypatch):
    def connect(*_args, **_kwargs):
        error = sqlite3.OperationalError("disk I/O error")
        error.sqlite_errorname = "SQLITE_IOERR_LOCK"
        raise error

    monkeypatch.setattr(sqlite3, "connect", connect)
    with pytest.raises(TraceError, match="a file system with file locking"):
        archive.add_runs(tmp_path / "new.db", new_runs)
