"""Detection of the names that the last report in a folder used."""

import json

import pytest

from dsgd_bench.report.former_names import were_used


@pytest.mark.parametrize(
    ("recorded", "expected"),
    [({"former_names": False}, False), ({"former_names": True}, True), ({}, True)],
)
def test_follows_the_last_summary(tmp_path, recorded, expected):
    assert not were_used(tmp_path)
    summary = {"schema": 1, "command": "dsgd-bench report results", **recorded}
    (tmp_path / "summary.json").write_text(json.dumps(summary, indent=1))
    assert were_used(tmp_path) is expected
