"""The ``timeline`` command."""

import json

from dsgd_bench import cli


def test_exports_the_first_steps_and_says_how_to_get_all(single_run, tmp_path, capsys):
    (trace,) = single_run.glob("*/trace.h5")
    out = tmp_path / "timeline.json"
    assert cli.main(["timeline", str(trace), "--steps", "2", "--out", str(out)]) == 0
    assert json.loads(out.read_text())["traceEvents"]
    assert capsys.readouterr().out.startswith("the first 2 of ")
