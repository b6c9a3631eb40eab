"""The ``recommend`` command, which ranks algorithms for a machine and a job."""

import pytest


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (("--slow", "one"), "write 1:10 for one worker"),
        (("--slow", "9:10"), "9 slow workers were requested, but there are only 4"),
        (("--profile", "ethernet-11"), "did you mean"),
        (("--gradient-time", "-1"), "is not a number of seconds above 0"),
    ],
)
def test_invalid_request_gives_one_error_line(dsgd_bench, argv, message):
    result = dsgd_bench("recommend", "--ranks", "4", *argv)
    assert result.returncode == 2
    assert message in result.stderr
    assert "Traceback" not in result.stderr
