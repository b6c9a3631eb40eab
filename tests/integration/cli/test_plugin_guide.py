"""The plug-in documentation page: write its files and run all of its commands."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT

PAGE = ROOT / "docs/how-to/plugins.md"
BLOCK = re.compile(r"```(\w+)\n(.*?)```", re.DOTALL)
NAME = re.compile(r"[Ss]ave\s+this\s+as\s+`([\w.]+)`")
SHORTER = {
    "seconds = 3.0": "seconds = 0.2",
    "factor = [1, 10]": "factor = [10]",
    "[measure]": "[measure]\nsnapshots = 8",
}

PIP = """#!/bin/sh
exec "{python}" -m pip "$@" --quiet --target "{site}"
"""
"""A pip wrapper that leaves the test environment unchanged."""


def steps():
    """Yield the page's steps in order: (file name, text), or a command with no name."""
    text, end = PAGE.read_text(), 0
    for block in BLOCK.finditer(text):
        before, (kind, content) = text[end : block.start()], block.groups()
        end = block.end()
        if kind == "sh":
            yield from (("", line) for line in content.splitlines())
        else:
            for long, short in SHORTER.items():
                content = content.replace(long, short)
            yield NAME.findall(before)[-1], content


@pytest.fixture
def shell(tmp_path):
    """Return a function that runs a shell command; pip installs to a separate folder.

    Report figures are disabled because they would take half of the time.
    """
    site, tools = tmp_path / "site", tmp_path / "bin"
    for folder in (site, tools):
        folder.mkdir()
    (site / "matplotlib.py").write_text("raise ImportError")
    (tools / "pip").write_text(PIP.format(python=sys.executable, site=site))
    (tools / "pip").chmod(0o755)
    env = os.environ | {
        "PATH": f"{tools}:{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": str(site),
        "COLUMNS": "200",
    }

    def run(command, *statuses):
        argv = ["sh", "-c", command]
        process = subprocess.run(
            argv, check=False, cwd=tmp_path, env=env, capture_output=True, text=True
        )
        assert process.returncode in statuses, (
            f"{command}\n{process.stdout}\n{process.stderr}"
        )
        return process.stdout

    return run


@pytest.mark.exhaustive
@pytest.mark.timeout(600)
def test_every_command_on_the_page_works(tmp_path, shell):
    printed = {}
    for link in re.findall(r"Copy \[.*?\]\((.*?)\)", PAGE.read_text()):
        shutil.copy(PAGE.parent / link, tmp_path)
    for name, text in steps():
        if name:
            (tmp_path / name).write_text(text)
        else:
            printed[text] = shell(text, 0, 4)  # a target may be missed
    table = shell("dsgd-bench report results/compare --verbose", 0)
    assert re.search(
        r"^lazy@[0-9a-f]{8} +one rank 10. slower .* 5\.2\d", table, re.MULTILINE
    )
    (installed,) = (out for text, out in printed.items() if "installed" in text)
    assert "lazy@" in installed
