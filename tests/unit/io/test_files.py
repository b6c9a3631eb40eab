"""Safe file access: only regular files are read, and replacement is atomic."""

import os
import stat
from pathlib import Path

import pytest

from dsgd_bench.errors import TraceError
from dsgd_bench.io import escape, files
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from tests.support.trial_folders import tiny_trial


def names_in(folder):
    return [path.name for path in folder.iterdir()]


def make_fifo(path):
    os.mkfifo(path)


def make_folder(path):
    path.mkdir()


def make_device_link(path):
    path.symlink_to("/dev/zero")


each_special_file = pytest.mark.parametrize(
    ("make", "said"),
    [
        (make_fifo, "a FIFO"),
        (make_folder, "a folder"),
        (make_device_link, "a device"),
    ],
)


@each_special_file
def test_what_is_no_file_is_never_read_nor_waited_for(tmp_path, make, message):
    make(tmp_path / "it")
    with pytest.raises(OSError, match=f"it is {message}, not a file"):
        files.read_text(tmp_path / "it")


@each_special_file
def test_what_is_no_file_is_never_replaced(tmp_path, make, message):
    make(tmp_path / "it")
    before = (tmp_path / "it").lstat().st_mode
    with pytest.raises(OSError, match=f"it is {message}, not a file"):
        files.write_text(tmp_path / "it", "new")
    assert (tmp_path / "it").lstat().st_mode == before
    assert names_in(tmp_path) == ["it"]


def test_a_link_stays_and_the_file_behind_it_is_replaced(tmp_path):
    (tmp_path / "there").mkdir()
    target = tmp_path / "there" / "file"
    target.write_text("old")
    link = tmp_path / "link"
    link.symlink_to(target)
    files.write_text(link, "new")
    assert stat.S_ISLNK(link.lstat().st_mode)
    assert target.read_text() == "new"
    assert names_in(tmp_path / "there") == ["file"]


def test_a_file_stays_as_it_was_if_writing_fails(tmp_path):
    path = tmp_path / "file"
    path.write_text("old")

    def fails(scratch):
        scratch.write_text("ne")
        raise OSError

    with pytest.raises(OSError, match=r"^$"), files.atomic_replace(path) as scratch:
        fails(scratch)
    assert path.read_text() == "old"
    assert names_in(tmp_path) == ["file"]


def test_a_file_that_is_too_large_is_refused(tmp_path):
    (tmp_path / "file").write_bytes(b"12345")
    assert files.read_bytes(tmp_path / "file", limit=5) == b"12345"
    with pytest.raises(OSError, match="more than 4 bytes"):
        files.read_bytes(tmp_path / "file", limit=4)


def test_what_is_not_utf_8_is_replaced(tmp_path):
    (tmp_path / "file").write_bytes(b"M\xfcller")
    assert files.read_text(tmp_path / "file") == "M�ller"


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("Grüße, 漢字 🙂", "Grüße, 漢字 🙂"),
        ("a\nFOM loss 0 1", "a\\nFOM loss 0 1"),
        ("\x1b[2J", "\\x1b[2J"),
        ("\u202etxt.exe", "\\u202etxt.exe"),
        ("\udc80", "\\udc80"),
    ],
)
def test_foreign_text_is_one_line_without_anything_unseen(text, shown):
    assert escape.printable(text) == shown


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
