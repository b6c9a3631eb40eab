"""The ``recommend`` command, which ranks algorithms for a machine and a job."""

import re

import pytest

from dsgd_bench.config import read_study
from dsgd_bench.config.shipped import studies

QUICK = ("--model-bytes", "10M", "--repeats", "1", "--gradient-time", "0.1", "-j", "2")
"""With a smaller model, asynchronous algorithms would average ten times as often."""


@pytest.mark.slow
def test_ranks_algorithms_by_time_to_target(dsgd_bench):
    """One of eight workers is a straggler that delays any algorithm waiting for it."""
    asked = ("recommend", "--ranks", "8", "--slow", "1:20", *QUICK)
    result = dsgd_bench(*asked)
    assert result.returncode == 0, result.stderr
    lines = result.stdout.splitlines()
    ranked = [re.match(r"\d+  +([a-z-]+)", line) for line in lines]
    order = [place[1] for place in ranked if place]
    trials = read_study(studies()["recommend"]).trials
    kinds = {trial.algorithm.kind for trial in trials}
    assert sorted(order) == sorted(kinds - {"independent"})
    assert "independent (control)" in result.stdout
    assert order.index("adpsgd") < order.index("allreduce")
    assert lines[-2].startswith(f"{order[0]} reaches the target first")
    assert lines[-1].startswith("The winner ")
    again = dsgd_bench(*asked)
    assert again.stdout == result.stdout
    assert "finished" in result.stderr
    assert "finished" not in again.stderr  # nothing is simulated twice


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
