"""The hashes of a data set that has one file per sample."""

import hashlib
import os
from pathlib import Path

import pytest

from dsgd_bench.io import input_files
from dsgd_bench.plugins.opened_files import OpenedFiles
from dsgd_bench.study.reuse import workload_files


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(workload_files, "find_project", lambda _: tmp_path)
    monkeypatch.setattr(workload_files, "_select_own", lambda paths, *_: paths)


def write(*names, text="1"):
    for name in names:
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


def hash_opened(read, listed=()):
    opened = OpenedFiles(
        read={Path(name).absolute(): () for name in read},
        listed={Path(name).absolute() for name in listed},
    )
    return workload_files.hash_opened(None, [opened])[0]


@pytest.mark.parametrize(
    ("read", "listed", "other", "counts"),
    [
        ("d/a/1.png d/b/1.png d/c/1.png", "", "d/z/7.png", True),
        ("d/a/1.png d/a/2.png", "d", "d/z/7.png", True),
        ("d/a/x/1.png d/b/y/1.png d/c/z/1.png", "", "d/e/w/7.png", True),
        ("d/train/1.png d/test/1.png", "", "d/plots/7.png", False),
        ("a/1.png b/1.png c/1.png", ".", "plots/7.png", False),
    ],
)
def test_samples_stand_for_their_sibling_folders(read, listed, other, counts):
    write(*read.split(), other)
    before = hash_opened(read.split(), listed.split())
    write(other, text="2")
    assert (hash_opened(read.split(), listed.split()) != before) == counts


@pytest.mark.parametrize("limit", [2, 3])
def test_only_a_large_data_set_counts_by_its_times(limit, monkeypatch):
    monkeypatch.setattr(input_files, "MAX_DIRECTORY_FILES", limit)
    write("d/1.png", "d/2.png", "d/3.png")
    before = hash_opened(["d/1.png", "d/2.png"])
    os.utime("d/3.png", (0, 0))
    assert (hash_opened(["d/1.png", "d/2.png"]) != before) == (limit == 2)


def test_the_sampled_hash_of_format_2_is_recognized(monkeypatch):
    monkeypatch.setattr(workload_files, "FORMAT_2_FOLDER_FILES", 1)
    write("d/1.png", "d/2.png")
    text = f"1.png\x002.png\x00{input_files.content_hash(Path('d/1.png'))}"
    stored = hashlib.sha256(text.encode()).hexdigest()
    assert workload_files.has_hash(Path("d/*.png"), stored)
    write("d/1.png", text="2")
    assert not workload_files.has_hash(Path("d/*.png"), stored)
