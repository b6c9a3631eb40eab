"""Every protocol of the sweep keeps the trials, names and columns of 0.11.0."""

import json

import pytest

from dsgd_bench.report.export.setting_columns import LATEST
from tests.integration.compat.released_data import unpack
from tests.integration.compat.sweep_protocols import PLANS, describe_trials

pytestmark = [pytest.mark.slow, pytest.mark.ci]


@pytest.mark.parametrize("plan", PLANS, ids=" ".join)
def test_a_protocol_keeps_its_trials(plan, tmp_path, monkeypatch):
    monkeypatch.chdir(unpack("sweep-0.11.0", tmp_path))
    recorded = json.loads((tmp_path / "plans.json").read_text())[" ".join(plan)]
    for before, now in zip(recorded, describe_trials(*plan), strict=True):
        assert sorted(set(before["ids"]) - set(now["ids"])) == []
        if "fom" in before:
            assert sorted(set(before["fom"]) - set(now["fom"])) == []
            del now["columns"][LATEST][len(before["columns"][LATEST]) :]
            assert now["columns"] == before["columns"]
