"""Lookup of values in nested provenance."""

from dsgd_bench.host.provenance_lookup import find_value

PROVENANCE = {"host": {"name": "node1", "cpu": {"cores": 8}}, "name": "outer"}


def test_finds_a_nested_value():
    assert find_value(PROVENANCE, "cores") == 8


def test_prefers_the_outer_value():
    assert find_value(PROVENANCE, "name") == "outer"


def test_missing_value_is_none():
    assert find_value(PROVENANCE, "gpu") is None
