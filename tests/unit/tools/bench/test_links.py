"""Output of ``bench links``."""

from dsgd_bench.fabric.traffic_patterns import TRAFFIC_PATTERNS
from dsgd_bench.spec.machine import LinksSpec
from dsgd_bench.tools.bench.links import LinkOptions, format_results

HOSTS = ("a", "b", "c", "d")

MODEL_BYTES = 1000

SPEC = LinksSpec(bandwidth=8.0 * MODEL_BYTES)
"""Links that carry a model per second."""


def pattern_times(**seconds):
    return {name: [seconds.get(name, 1.0)] * 3 for name in TRAFFIC_PATTERNS}


def format_lines(results, spec=SPEC, hosts=HOSTS):
    return format_results({MODEL_BYTES: results}, hosts, spec, LinkOptions())


def parse_foms(lines):
    fields = [line.split() for line in lines if line.startswith("FOM ")]
    return {name: float(value) for _, name, value, _ in fields}


def test_times_are_divided_by_the_serialization_time():
    results = parse_foms(
        format_lines(pattern_times(message=1.1, neighbors=2.4, server=3.3))
    )
    assert results["links_message_1000"] == 1.1
    assert results["links_neighbors_1000"] == 1.2
    assert results["links_server_1000"] == 1.1


def test_unknown_bandwidth_is_taken_from_a_single_message():
    results = parse_foms(
        format_lines(pattern_times(message=0.5, neighbors=1.5), LinksSpec())
    )
    assert results["links_message_1000"] == 1.0
    assert results["links_neighbors_1000"] == 1.5


def test_single_host_has_no_ratios():
    lines = format_lines(pattern_times(), hosts=("a",) * 4)
    assert not parse_foms(lines)
    assert [line.split()[-1] for line in lines[1:9]] == ["-"] * 8


def test_serialized_directions_give_a_ucx_hint():
    assert not any("UCX_RNDV_SCHEME" in line for line in format_lines(pattern_times()))
    assert any(
        "UCX_RNDV_SCHEME=am" in line for line in format_lines(pattern_times(pairs=2.1))
    )
