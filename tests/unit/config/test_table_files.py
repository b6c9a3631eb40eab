"""Study keys that take rows or a file of rows."""

import pytest

from dsgd_bench.config import table_files
from dsgd_bench.errors import ConfigError


@pytest.mark.parametrize("column", ["bandwidth", "rate"])
def test_reads_a_file_in_the_study_folder(tmp_path, column):
    (tmp_path / "links.csv").write_text(f"seconds,node,{column}\n60,3,1e9\n")
    assert table_files.resolve("links.csv", tmp_path, "network.rates") == ["60,3,1e9"]


def test_keeps_an_inline_row_unless_it_has_a_unix_timestamp():
    assert table_files.resolve("60,3,4", None, "slowdown.speeds") == "60,3,4"
    with pytest.raises(ConfigError, match="Unix timestamps"):
        table_files.resolve("1700000000,3,4", None, "slowdown.speeds")
