"""Early checks of optional output files."""

import itertools

import pytest

from dsgd_bench.cli import dispatch

KERNELS, PROBLEMS = ("bench", "kernels", "--json"), ("bench", "problems", "--json")

JSON, FIGURE = ("replay", "trace.h5", "--json"), ("replay", "trace.h5", "--figure")


@pytest.mark.parametrize(
    ("argv", "target"),
    [
        *itertools.product((KERNELS, PROBLEMS, JSON, FIGURE), ("/dev/full", ".")),
        (KERNELS, "missing/x.json"),
        (PROBLEMS, "missing/x.json"),
    ],
)
def test_unwritable_output_file_is_rejected_before_measuring(
    tmp_path, monkeypatch, capsys, argv, target
):
    monkeypatch.chdir(tmp_path)
    assert dispatch.main([*argv, target]) == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith(f"dsgd-bench: {argv[-1]} {target} cannot be written (")
    assert list(tmp_path.iterdir()) == []


def test_check_leaves_an_existing_output_file_unchanged(tmp_path, monkeypatch, capsys):
    (tmp_path / "x.json").write_text("of yesterday")
    monkeypatch.chdir(tmp_path)
    assert dispatch.main(["replay", "trace.h5", "--json", "x.json"]) == 2
    assert "--json" not in capsys.readouterr().err
    assert (tmp_path / "x.json").read_text() == "of yesterday"
    assert list(tmp_path.iterdir()) == [tmp_path / "x.json"]
