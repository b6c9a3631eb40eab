"""The tutorial "A first study": write its study file and run all of its commands."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT, WITHOUT_MATPLOTLIB

PAGE = ROOT / "docs/getting-started/first-study.md"
SHORTER = {
    "ranks = 4": "ranks = 2",
    "seconds = 3.0": "seconds = 0.2",
    "[measure]": "[measure]\nsnapshots = 8",
    "repeats=7": "repeats=2",
    "factor = [1, 4]": "factor = 4",
    "--nodes 4": "--nodes 2 --set algorithm.kind=sgp --set slowdown.kind=none",
}
TARGET_MISSED = 4
"""Exit status of a valid run, which the shortened budget causes."""


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_tutorial_commands_run(tmp_path):
    text = PAGE.read_text()
    for long, short in SHORTER.items():
        assert long in text
        text = text.replace(long, short)
    (study,) = re.findall(r"```toml\n(.*?)```", text, re.DOTALL)
    (tmp_path / "first.toml").write_text(study)
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    # Figures take long, so only the last command draws them.
    without_figures = {"PYTHONPATH": str(WITHOUT_MATPLOTLIB)}
    commands = re.findall(r"```sh\n(.*)\n```", text)
    for command in commands:
        site = {} if command == commands[-1] else without_figures
        process = subprocess.run(
            ["sh", "-c", command],
            check=False,
            cwd=tmp_path,
            env=os.environ | {"PATH": path} | site,
            capture_output=True,
            text=True,
        )
        assert process.returncode in {0, TARGET_MISSED}, f"{command}\n{process.stderr}"
    results = tmp_path / "results/first"
    assert len(list(results.glob("*/trace.h5"))) == 3 * 2  # algorithms and repeats
    assert (results / "report.html").exists()
    assert (results / "summary.csv").exists()
    assert list(tmp_path.glob("results/standard/figures/*.png"))
