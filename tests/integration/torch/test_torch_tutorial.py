"""The tutorial "Your own data and model": write its files and run its commands."""

import json
import re
import shlex

import pytest

from tests.support.manual import code_blocks
from tests.support.paths import ROOT
from tests.support.processes.user_scripts import run_script

pytest.importorskip("torch", reason="PyTorch is an extra, and not installed here")

PAGE = ROOT / "docs/how-to/own-problem.md"
REDUCED = "--set=algorithm.kind=allreduce,adpsgd", "--set=slowdown.kind=none"
"""Two trials of the sweep, because all of them take minutes."""


def replace_tables(study, tables):
    """Replace the tables of a study file by those of the same name in `tables`."""
    text = study.read_text()
    for table in tables.strip().split("\n\n"):
        header = re.escape(table.splitlines()[0])
        text, count = re.subn(rf"(?m)^{header}.*(\n.+)*", table, text)
        assert count == 1
    study.write_text(text)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_exhaustive_tutorial_finds_the_winner_and_trains(dsgd_bench, tmp_path):
    workload, training = code_blocks(PAGE, "python")
    (tables,) = code_blocks(PAGE, "toml")
    (tmp_path / "parts.py").write_text(workload)
    (tmp_path / "train.py").write_text(training)
    output = ""
    for line in "".join(code_blocks(PAGE, "sh")).splitlines():
        match shlex.split(line):
            case ["mpiexec", "-n", _, "python", script]:  # every rank imports PyTorch
                process = run_script(2, script, cwd=tmp_path, PYTHONPATH=str(tmp_path))
            case ["dsgd-bench", "simulate", study]:
                process = dsgd_bench("simulate", study, *REDUCED)
            case [program, *arguments]:
                assert program == "dsgd-bench"
                process = dsgd_bench(*arguments)
        assert process.returncode == 0, f"{line}\n{process.stderr}"
        output += process.stdout or ""
        if "new study" in line:
            replace_tables(tmp_path / "parts.toml", tables)
    summary = json.loads((tmp_path / "results/parts/summary.json").read_text())
    (verdict,) = summary["studies"][0]["winners"]
    assert verdict["winner"] in ("allreduce", "adpsgd")
    (loss,) = re.findall(r"^validation loss: (\S+)$", output, re.MULTILINE)
    assert float(loss) < 0.6  # guessing gives 0.69
    assert (tmp_path / "parts.pt").exists()
    assert (tmp_path / "runs/report.html").exists()
