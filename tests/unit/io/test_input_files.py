"""Content hashes of input files, and redirection to their copies."""

import hashlib

import pytest

from dsgd_bench.io import input_files


def test_hash_of_a_file_is_its_sha256(tmp_path):
    path = tmp_path / "data.csv"
    assert input_files.content_hash(path) == ""
    for content in (b"1,2", b"3,4"):
        path.write_bytes(content)
        assert input_files.content_hash(path) == hashlib.sha256(content).hexdigest()


def test_hash_of_a_directory_covers_names_but_not_hidden_files(tmp_path):
    (tmp_path / "a.csv").write_text("1")
    original = input_files.content_hash(tmp_path)
    (tmp_path / ".swap").write_text("x")
    assert input_files.content_hash(tmp_path) == original
    (tmp_path / "a.csv").rename(tmp_path / "b.csv")
    assert input_files.content_hash(tmp_path) != original


def test_rejects_a_directory_with_too_many_files(tmp_path, monkeypatch):
    monkeypatch.setattr(input_files, "MAX_DIRECTORY_FILES", 1)
    for name in "ab":
        (tmp_path / name).touch()
    with pytest.raises(input_files.TooManyFilesError):
        input_files.member_files(tmp_path)


def test_redirects_paths_in_nested_settings(monkeypatch):
    monkeypatch.setattr(input_files, "_copies", {})
    input_files.redirect({"a.csv": "copy/a.csv"})
    redirected = input_files.apply_redirects({"files": ("a.csv", "b.csv"), "n": 3})
    assert redirected == {"files": ("copy/a.csv", "b.csv"), "n": 3}
