"""The ``replay`` command."""

from dsgd_bench import cli


def test_stragglers_are_a_comma_separated_list_of_ranks():
    argv = ["replay", "trace.h5", "--without-slow", "0,3"]
    assert cli.parser("replay").parse_args(argv).without_slow == (0, 3)
