"""The ``compare`` command."""

import pytest

from dsgd_bench import cli


def test_percentage_becomes_a_fraction():
    argv = ["compare", "before", "after", "--fail-above", "2.5 %"]
    assert cli.parser("compare").parse_args(argv).fail_above == 0.025


@pytest.mark.parametrize("text", ["0.05", "five%", "1e3%"])
def test_rejects_a_limit_that_is_not_a_percentage(command, text):
    status, error = command("compare", "before", "after", "--fail-above", text)
    assert status == cli.USAGE_ERROR
    assert f"{text!r} is not a percentage" in error
