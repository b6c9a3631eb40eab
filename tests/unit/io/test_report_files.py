"""Protection of unrelated files that have the name of a report file."""

import pytest

from dsgd_bench.io.report_files import MARKDOWN, is_unrelated_file


@pytest.mark.parametrize(
    ("content", "unrelated"),
    [("# dsgd-bench report\n", False), ("", False), ("# My notes\n", True)],
)
def test_content_identifies_an_unrelated_file(tmp_path, content, unrelated):
    (tmp_path / MARKDOWN).write_text(content)
    assert is_unrelated_file(tmp_path / MARKDOWN) is unrelated


def test_missing_file_is_not_unrelated(tmp_path):
    assert not is_unrelated_file(tmp_path / MARKDOWN)
