"""Readers for single-value kernel files."""

import math

from dsgd_bench.host.counters import read_counter, read_text


def test_reads_a_counter(tmp_path):
    (tmp_path / "tx_bytes").write_text("1234\n")
    assert read_counter(tmp_path / "tx_bytes") == 1234.0


def test_missing_or_non_numeric_counter_is_nan(tmp_path):
    path = tmp_path / "counter"
    assert read_text(path) == ""
    assert math.isnan(read_counter(path))
    path.write_text("max\n")
    assert read_text(path) == "max"
    assert math.isnan(read_counter(path))
