"""The record of an input file."""

from dsgd_bench.spec.input_file import InputFile, short_hashes


def test_short_hashes_are_joined_by_section_without_assumed_ones():
    inputs = [
        InputFile("problem", "a", "a" * 64),
        InputFile("problem", "b", "b" * 64),
        InputFile("compute", "c", "c" * 64, assumed=True),
    ]
    assert short_hashes(inputs) == {"problem.inputs": "aaaaaaaa+bbbbbbbb"}
