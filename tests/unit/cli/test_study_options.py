"""Values of the options that describe a study, as users type them."""

import argparse
from pathlib import Path

import pytest

from dsgd_bench.cli.request_options import add_request_options
from dsgd_bench.study.loader import read_study
from tests.support.studies.command_requests import (
    list_overrides,
)


def parse(*arguments):
    parser = argparse.ArgumentParser(exit_on_error=False)
    add_request_options(parser, "simulate")
    return parser.parse_args(["standard", *arguments])


@pytest.mark.parametrize(
    ("flag", "text", "values"),
    [
        ("--gradient-time", "0.5,1s", [0.5, 1]),
        ("--gradient-time", "1,2.5s", [1, 2.5]),
        ("--gradient-time", "1,2,4s", [1, 2, 4]),
        ("--gradient-time", "0.1,250ms", [0.1, 0.25]),
        ("--gradient-time", "[1e-1, 2s]", [0.1, 2]),
        ("--batch", "8,16,1K", [8, 16, 1000]),
        ("--precision", "BF16", ["bfloat16"]),
        ("--precision", "Float16", ["float16"]),
    ],
)
def test_a_value_with_one_meaning_is_accepted(flag, text, values):
    assert parse(flag, text).set == [(flag, values)]


@pytest.mark.parametrize("text", ["1,5 s", "1,250.5ms", "1,5s,2,5s"])
def test_a_comma_that_may_be_part_of_a_number_is_rejected(text):
    with pytest.raises(argparse.ArgumentError, match="ambiguous"):
        parse("--gradient-time", text)


@pytest.mark.parametrize("text", ["3200", "25000", "400000"])
def test_a_low_bandwidth_needs_a_unit(text):
    with pytest.raises(argparse.ArgumentError, match=f"write {text}M"):
        parse("--bandwidth", text)


@pytest.mark.parametrize("compute", ["", 'compute = {mode = "emulated", seconds = 1}'])
def test_any_study_takes_a_size_and_a_gradient_time(compute, tmp_path: Path):
    path = tmp_path / "own.toml"
    path.write_text(
        "study = {ranks = 2, budget = {steps = 1}}\n"
        f'problem.kind = "quadratic"\nalgorithm.kind = "sgp"\n{compute}'
    )
    words = "--set=problem.dimension=7", "--parameters=1M,2M", "--gradient-time=5ms"
    trials = read_study(path, list_overrides("plan", str(path), *words)).trials
    assert {trial.compute.parameters for trial in trials} == {1_000_000, 2_000_000}
    for trial in trials:
        assert (trial.compute.seconds, trial.compute.update) == (0.005, "added")
        assert trial.problem.settings["dimension"] == 7
