"""Formatting of sizes, durations and tables."""

import math

import pytest

from dsgd_bench.cli import console


@pytest.mark.parametrize(
    ("nbytes", "text"), [(512, "512 B"), (1536, "1.5 KiB"), (3 * 2**30, "3 GiB")]
)
def test_sizes_use_binary_units(nbytes, text):
    assert console.format_size(nbytes) == text


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(0.2, "0 s"), (59.6, "1 min"), (3605, "1 h 5 s"), (math.inf, "unknown")],
)
def test_durations_omit_zero_parts(seconds, text):
    assert console.format_duration(seconds) == text


def test_wide_cell_is_not_wrapped_in_a_pipe(capsys):
    cell = " ".join(["word"] * console.PIPE_WIDTH)
    table = console.create_table("heading")
    table.add_row(cell)
    console.print_unwrapped(console.create_console(), table)
    assert cell in capsys.readouterr().out
