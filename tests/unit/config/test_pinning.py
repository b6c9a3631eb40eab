"""Pinning of the plug-ins that a study refers to."""

import pytest

from dsgd_bench.config.pinning import pin_references
from dsgd_bench.errors import ConfigError
from dsgd_bench.plugins import loader


def test_pins_plugins_and_keeps_other_values(tmp_path):
    (tmp_path / "mine.py").write_text("def idle(x, worker):\n    yield x\n")
    tables = {"algorithm": {"kind": ["sgp", "mine.py:idle"], "graph": "torus:2x2"}}
    algorithm = pin_references(tables, tmp_path)["algorithm"]
    assert (algorithm["kind"][0], algorithm["graph"]) == ("sgp", "torus:2x2")
    assert loader.is_pinned(algorithm["kind"][1])


def test_error_names_the_key(tmp_path):
    with pytest.raises(ConfigError, match=r"problem\.kind: there is no file"):
        pin_references({"problem": {"kind": "absent.py:mine"}}, tmp_path)
