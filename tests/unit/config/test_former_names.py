"""Conversion of study tables that use former names."""

import pytest

from dsgd_bench.config import former_names


def test_converts_keys_and_swept_kinds_without_changing_its_argument():
    tables = {"algorithm": [{"kind": ["sgp-coded", "sgp"]}], "measure": {"copies": 4}}
    assert former_names.convert(tables) == {
        "algorithm": [{"kind": ["sgp-compressed", "sgp"]}],
        "measure": {"snapshots": 4},
    }
    assert tables["algorithm"] == [{"kind": ["sgp-coded", "sgp"]}]


@pytest.mark.parametrize(
    ("tables", "used"),
    [
        ({"algorithm": {"kind": "choco", "codec": ["sign", "top"]}}, True),
        ({"algorithm": {"kind": "mine.py:mine", "share": 0.1}}, False),
        ({"network": [{"far": {"latency": 1.0}}]}, True),
        ({"network": {"background": {"share": 0.5}, "update": {"rate": 1e9}}}, False),
    ],
)
def test_detects_former_names(tables, used):
    assert former_names.are_used(tables) is used
