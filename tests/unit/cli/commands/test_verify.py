"""The ``verify`` command."""

import pytest

from dsgd_bench import cli


def test_size_limit_is_in_megabytes():
    argv = ["verify", "x.tar.gz", "--max-size", "1.5"]
    assert cli.parser("verify").parse_args(argv).max_size == 1_500_000


@pytest.mark.parametrize("text", ["0", "inf", "nan", "large"])
def test_rejects_an_invalid_size_limit(command, text):
    status, error = command("verify", "x.tar.gz", "--max-size", text)
    assert status == cli.USAGE_ERROR
    assert "is not a positive number of megabytes" in error
