"""Text and JSON output of a replay."""

import json
from dataclasses import replace

import pytest

from dsgd_bench.tools.replay import tables


def test_times_are_shown_relative_to_the_unchanged_replay(results):
    rows = {line.split("  ")[0]: line for line in tables.format_results(results)}
    assert rows["no slowdown"].endswith(" 50.0 %")
    assert rows["network"].endswith(" 25.0 %")


@pytest.mark.parametrize(("factor", "warned"), [(1.1, False), (1.2, True), (0.8, True)])
def test_warns_if_the_replay_does_not_reproduce_the_run(results, factor, warned):
    lines = tables.format_results(replace(results, replayed=factor * results.replayed))
    assert any("unreliable" in line for line in lines) == warned


def test_json_has_the_time_of_each_scenario(results, tmp_path):
    tables.write_json(tmp_path / "replay.json", results)
    what_if = json.loads((tmp_path / "replay.json").read_text())["what_if"]
    assert what_if == {"no slowdown": results.replayed / 2}
