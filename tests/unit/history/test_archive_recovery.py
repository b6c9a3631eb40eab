"""Archive recovery: released formats, killed writers, damaged rows and old SQLite."""

import lzma
import re
import shutil
import sqlite3
from contextlib import closing

import pytest

from dsgd_bench.errors import TraceError
from dsgd_bench.history import archive, run_set
from tests.support import synthetic
from tests.support.paths import DATA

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


def test_an_archive_of_a_release_is_read_and_extended(released, new_runs):
    before = archive.read_archive(released).rows
    assert sorted(row.trial.algorithm for row in before) == ["allreduce", "asgd"]
    assert archive.add_runs(released, new_runs) == 1
    assert len(archive.read_archive(released).rows) == 3


def test_reading_rolls_back_the_transaction_of_a_killed_writer(released):
    content = released.read_bytes()
    killed = interrupted_copy(released, "DELETE FROM run")
    assert killed.read_bytes() != content
    assert len(archive.read_archive(killed).rows) == 2
    assert killed.read_bytes() == content


def test_a_journal_that_cannot_be_rolled_back_is_named(released):
    killed = interrupted_copy(released, "DELETE FROM run")
    with (
        pytest.raises(TraceError, match=r"copy it with killed\.db-journal"),
        archive._open_database(killed, "ro") as base,  # as on a read-only file system
    ):
        base.execute("SELECT * FROM run")


def test_an_archive_whose_first_writer_was_killed_is_empty(tmp_path, new_runs):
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


def test_secrets_that_an_earlier_version_stored_are_reported(released):
    with closing(sqlite3.connect(released)) as base, base:
        machine = '{"local.preamble": "[\\"export KEY=dummy\\"]"}'
        base.execute("UPDATE run SET machine = ? WHERE algorithm = 'asgd'", [machine])
    assert archive.count_unfiltered(released) == 1


def test_no_statement_needs_more_than_sqlite_3_26(tmp_path, new_runs, monkeypatch):
    statements, connect = [], sqlite3.connect

    def traced(*args, **kwargs):
        base = connect(*args, **kwargs)
        base.set_trace_callback(statements.append)
        return base

    monkeypatch.setattr(sqlite3, "connect", traced)
    archive.add_runs(tmp_path / "new.db", new_runs)
    archive.read_archive(tmp_path / "new.db", ["node1"])
    archive.count_unfiltered(tmp_path / "new.db")
    assert any(each.startswith("CREATE TABLE") for each in statements)
    assert [each for each in statements if AFTER_3_26.search(each)] == []
