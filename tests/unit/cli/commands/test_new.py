"""The ``new`` command."""

from pathlib import Path

from dsgd_bench import cli


def test_adds_the_suffix_of_the_template(command):
    assert command("new", "algorithm", "mine") == (0, "")
    assert "def my_sgd(" in Path("mine.py").read_text(encoding="utf-8")


def test_never_overwrites_a_file(command):
    Path("mine.py").write_text("kept", encoding="utf-8")
    status, error = command("new", "problem", "mine.py")
    assert status == cli.USAGE_ERROR
    assert "mine.py already exists" in error
    assert Path("mine.py").read_text(encoding="utf-8") == "kept"
