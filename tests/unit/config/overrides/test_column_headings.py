"""The headings of an answer's columns select their conditions again."""

import pytest

from dsgd_bench.analysis.aggregation import run_without_trace
from dsgd_bench.analysis.display_names import name_slowdowns
from dsgd_bench.config import read_study
from dsgd_bench.config.overrides.slowdown_names import read_names


@pytest.mark.parametrize(
    ("heading", "short"),
    [
        ("one rank 4\N{MULTIPLICATION SIGN} slower", "4x"),
        ("one rank 2.5x slower", "2.5x"),
        ("1 Gbit/s links", "1Gbit"),
    ],
)
def test_a_heading_selects_what_its_short_name_does(heading, short):
    assert read_names([heading], [], ()) == read_names([short], [], ())


@pytest.mark.parametrize(
    ("short", "name"),
    [("delays", "random delays"), ("delays:20%", "random delays (mean 20 %)")],
)
def test_random_delays_name_a_mean_that_is_not_the_default(short, name):
    axes = {"axes.slowdowns": [short], "axes.algorithms": ["sgp"], "study.ranks": 2}
    trial = read_study("sweep", axes).trials[0]
    run = run_without_trace(trial, study="sweep", status="missed", reason="")
    assert list(name_slowdowns([run.trial]).values()) == [name]
