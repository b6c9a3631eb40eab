"""Options with a former name."""

import argparse

import pytest

from dsgd_bench.compat.renamed_flags import add_renamed_option


@pytest.mark.parametrize("flag", ["--until-significant", "--until-told", "--until"])
def test_both_names_and_their_common_abbreviation_set_the_value(flag):
    parser = argparse.ArgumentParser()
    add_renamed_option(parser, "--until-significant", type=int, default=1)
    assert parser.parse_args([flag, "5"]).until_significant == 5
    assert parser.parse_args([]).until_significant == 1
