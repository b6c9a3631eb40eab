"""Formatting of a trial as a study file."""

import tomllib

from dsgd_bench.config import read_study, to_toml


def test_formatted_trial_reads_back_and_omits_defaults():
    (trial,) = read_study(
        {
            "study": {"ranks": 2, "budget": {"steps": 3}},
            "problem": {"kind": "quadratic"},
            "algorithm": {"kind": "allreduce"},
            "slowdown": {"links": {"ranks": [1], "bandwidth": 1e6}},
        }
    ).trials
    tables = tomllib.loads(to_toml.format_study(trial.flat()))
    assert read_study(tables).trials == (trial,)
    assert "optimizer" not in tables
