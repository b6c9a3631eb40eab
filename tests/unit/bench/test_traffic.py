"""Raw-MPI traffic patterns: link traffic and benchmark output."""

import numpy as np
import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.bench.links import LinkOptions, format_results
from dsgd_bench.fabric.traffic_patterns import TRAFFIC_PATTERNS
from dsgd_bench.spec.machine import LinksSpec

HOSTS = ("a", "b", "c", "d")
M = 1000
SPEC = LinksSpec(bandwidth=8.0 * M)
"""Links that carry a model per second."""


@pytest.mark.parametrize(
    ("form", "sent", "received"),
    [
        ("message", [1, 0, 0, 0], [0, 1, 0, 0]),
        ("pairs", [1] * 4, [1] * 4),
        ("ring", [1] * 4, [1] * 4),
        ("neighbors", [2] * 4, [2] * 4),
        ("put", [1] * 4, [1] * 4),
        ("get", [1] * 4, [1] * 4),
        ("all-reduce", [1.5] * 4, [1.5] * 4),
        ("server", [1, 1, 1, 0], [0, 0, 0, 3]),
    ],
)
def test_a_form_says_how_many_models_every_rank_sends_and_gets(form, sent, received):
    models = TRAFFIC_PATTERNS[form].models(4)
    assert models.sum(axis=1).tolist() == sent
    assert models.sum(axis=0).tolist() == received
    assert not np.diag(models).any()


@pytest.mark.parametrize("form", TRAFFIC_PATTERNS)
def test_every_form_fits_any_number_of_ranks(form):
    for ranks in (2, 3, 5):
        models = TRAFFIC_PATTERNS[form].models(ranks)
        assert models.shape == (ranks, ranks)
        assert models.max() <= 2.0, "two neighbors that are one get one model"


def test_every_algorithm_names_the_form_of_its_traffic():
    assert all(bool(each.traffic) != each.control for each in ALGORITHMS.values())


def times(**seconds):
    return {name: [seconds.get(name, 1.0)] * 3 for name in TRAFFIC_PATTERNS}


def printed(found, spec=SPEC, hosts=HOSTS):
    return format_results({M: found}, hosts, spec, LinkOptions())


def figures(lines):
    words = [line.split() for line in lines if line.startswith("FOM ")]
    return {name: float(value) for _, name, value, _ in words}


def test_times_are_set_over_what_the_line_needs():
    found = figures(printed(times(message=1.1, neighbors=2.4, server=3.3)))
    assert found["links_message_1000"] == 1.1
    assert found["links_neighbors_1000"] == 1.2
    assert found["links_server_1000"] == 1.1


def test_without_a_known_rate_one_message_is_the_line():
    found = figures(printed(times(message=0.5, neighbors=1.5), LinksSpec()))
    assert found["links_message_1000"] == 1.0
    assert found["links_neighbors_1000"] == 1.5


def test_ranks_of_one_host_cross_no_link():
    lines = printed(times(), hosts=("a",) * 4)
    assert not figures(lines)
    assert [line.split()[-1] for line in lines[1:9]] == ["-"] * 8


def test_messages_that_go_one_after_the_other_are_named_with_the_setting():
    assert not any("UCX_RNDV_SCHEME" in line for line in printed(times()))
    assert any("UCX_RNDV_SCHEME=am" in line for line in printed(times(pairs=2.1)))
