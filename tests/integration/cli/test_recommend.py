"""The ``recommend`` command, which ranks algorithms for a machine and a job."""

import re
import shlex

import pytest

from dsgd_bench.analysis.display_names import name_kind
from dsgd_bench.config import read_study
from dsgd_bench.config.shipped import studies
from tests.support.studies.recommend_studies import SOFTMAX_STUDY

QUICK = ("--model-bytes", "100M", "--repeats", "1", "--gradient-time", "0.1", "-j", "2")
"""With a smaller model, asynchronous algorithms would average ten times as often."""


@pytest.mark.exhaustive
def test_ranks_algorithms_by_time_to_target(dsgd_bench):
    """One of four workers is a straggler that delays any algorithm waiting for it."""
    asked = ("recommend", "--ranks", "4", "--slow", "1:20", "--no-tune", *QUICK)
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
    assert lines[-2].startswith(f"In one run, {name_kind(order[0])} was")
    assert "may not hold for long training" in lines[-2]
    assert lines[-1].startswith("The winner ")
    again = dsgd_bench(*asked)
    assert again.stdout == result.stdout
    assert "This ranking is untuned" in result.stdout
    assert result.stderr.startswith("estimated run time")
    assert "finished" in result.stderr
    assert "finished" not in again.stderr  # nothing is simulated twice


@pytest.mark.slow
def test_printed_command_confirms_the_ranking_on_mpi(dsgd_bench, tmp_path):
    study = tmp_path / "mine.toml"
    study.write_text(SOFTMAX_STUDY.replace('["sgp", "asgd"]', '"adpsgd"'))
    options = "--ranks 2 --slow 1:4 --gradient-time 1ms --trials 4 --repeats 1 -j 1"
    result = dsgd_bench("recommend", *options.split(), "--study", str(study))
    assert result.returncode == 0, result.stderr
    assert result.stdout.index("Timing of") < result.stdout.index("Time to target with")
    command = result.stdout.splitlines()[-1].partition(": dsgd-bench ")[2]
    confirmed = dsgd_bench(*shlex.split(command), "--set", "study.repeats=1")
    assert "adpsgd" in confirmed.stdout, confirmed.stderr
    assert "untuned" not in confirmed.stdout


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
