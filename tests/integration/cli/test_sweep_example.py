"""The sweep from Python in ``examples/sweep.py``."""

import re
import runpy

import pytest

from tests.support.manual import ROOT


@pytest.mark.slow
@pytest.mark.usefixtures("no_figures")
def test_the_example_prints_the_result_of_each_condition(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    runpy.run_path(str(ROOT / "examples/sweep.py"), run_name="__main__")
    answer = capsys.readouterr().out
    for condition in "no slowdown", "one rank 4. slower", "random delays":
        assert re.search(rf"(?m)^{condition}  .* was \d\.\d\d times", answer), answer
