"""The README's trace example, and the cost that it quotes."""

import re
import runpy
import shlex
from pathlib import Path

import pytest

from dsgd_bench.cli import dispatch
from tests.support.manual import README, code_blocks, readme_block

STUDY = """\
study = { ranks = 3, budget = { steps = 8 } }
problem = { kind = "quadratic", dimension = 6 }
compute = { mode = "emulated", seconds = 0.1 }
algorithm = { kind = "allreduce" }
slowdown = { kind = "constant", ranks = [0], factor = 2 }
"""


@pytest.mark.slow
@pytest.mark.usefixtures("no_figures")
def test_the_example_prints_the_waits(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Path("sweep.toml").write_text(STUDY)
    assert dispatch.main(["simulate", "sweep.toml", "-j1"]) == 0
    capsys.readouterr()
    (example,) = code_blocks(README, "python")
    Path("example.py").write_text(example)
    runpy.run_path("example.py")
    name, _, line = capsys.readouterr().out.splitlines()
    assert name.startswith("allreduce ")
    waits = [float(word) for word in line.strip("[]").split()]
    assert waits == pytest.approx([0.0, 8 * 0.1, 8 * 0.1], abs=0.01)


@pytest.mark.slow
def test_plan_prints_the_gpu_hours_of_the_readme(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    *_, new, plan, _, _ = readme_block("dsgd-bench submit")
    assert dispatch.main(shlex.split(new, comments=True)[1:]) == 0
    machine = Path("cluster.toml")
    for key, value in re.findall(r"(\w+) = (\d+)", new):
        text = re.sub(rf"(?m)^{key} = .*", f"{key} = {value}", machine.read_text())
        machine.write_text(text)
    (gigabits,) = re.findall(r"(\d+) Gbit/s, `plan`", README.read_text())
    machine.write_text(f"{machine.read_text()}[links]\nbandwidth = {gigabits}e9\n")
    assert dispatch.main(shlex.split(plan)[1:]) == 0
    (hours,) = re.findall(r"(\S+) GPU-hours", capsys.readouterr().out)
    (stated,) = re.findall(r"estimates (\S+) GPU-hours", README.read_text())
    # The estimate includes work that is timed on this host.
    assert float(hours) == pytest.approx(float(stated), rel=0.2)
