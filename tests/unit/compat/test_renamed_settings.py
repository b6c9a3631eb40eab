"""Conversion between former and current names; see also the integration tests."""

import pytest

from dsgd_bench.compat import renamed_settings


@pytest.mark.parametrize(
    ("former", "current"),
    [
        ("network.far.rate", "network.inter_node.bandwidth"),
        ("network.update.codecs.top.encode", "network.update.codecs.topk.encode"),
        ("network.update.rate", "network.update.rate"),
    ],
)
def test_converts_dotted_keys_in_both_directions(former, current):
    assert renamed_settings.current_key(former) == current
    assert renamed_settings.former_key(current) == former


def test_converts_trial_values_in_both_directions():
    current = {"algorithm.kind": "sgp-compressed", "algorithm.density": 0.1, "ranks": 2}
    former = renamed_settings.former_trial_values(current)
    assert former == {"algorithm.kind": "sgp-coded", "algorithm.share": 0.1, "ranks": 2}
    assert renamed_settings.current_trial_values(former) == current
