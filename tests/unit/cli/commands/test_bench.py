"""The ``bench`` command."""

from dsgd_bench import cli


def test_options_after_the_name_are_left_to_the_benchmark():
    arguments = cli.parser("bench").parse_args(["bench", "steps", "-i", "3", "-f"])
    assert (arguments.name, arguments.argv) == ("steps", ["-i", "3", "-f"])


def test_invalid_benchmark_option_is_rejected_before_launching(command):
    status, error = command("bench", "steps", "-i", "0")
    assert status == cli.USAGE_ERROR
    assert "dsgd-bench bench steps: error: argument -i" in error
