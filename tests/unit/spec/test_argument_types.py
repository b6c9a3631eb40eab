"""Parsing of sizes, bandwidths, durations and rank counts on the command line."""

import argparse

import pytest

from dsgd_bench.spec import argument_types
from dsgd_bench.spec.argument_types import MIB, format_exact_size
from dsgd_bench.tools.bench import options
from dsgd_bench.tools.bench.options import parse_allocatable_size


@pytest.mark.parametrize(
    ("text", "nbytes"),
    [("1000", 1000), ("4M", 4 * MIB), ("256KiB", 262_144), ("1g", 1024 * MIB)],
)
def test_size_accepts_binary_units(text, nbytes):
    assert parse_allocatable_size(text) == nbytes


@pytest.mark.parametrize("nbytes", [1, 1000, 1024, 4 * MIB, 3 * 1024 * MIB])
def test_formatted_size_parses_back(nbytes):
    assert parse_allocatable_size(format_exact_size(nbytes)) == nbytes


def test_size_range_accepts_a_few_bytes():
    assert options.parse_size_range("8B:16B") == (8, 16)


def test_node_counts_reject_a_range():
    with pytest.raises(argparse.ArgumentTypeError, match="list the nodes"):
        argument_types.parse_node_counts("1,2-4")


def test_rank_counts_reject_a_thousands_separator():
    assert argument_types.parse_rank_counts("128,1024") == [128, 1024]
    with pytest.raises(argparse.ArgumentTypeError, match="thousands separator"):
        argument_types.parse_rank_counts("1,024")
