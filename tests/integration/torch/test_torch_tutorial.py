"""The page "Your own model or data": write its workload and run its commands."""

import json

import pytest

from tests.support.manual import HOW_TO, code_blocks, commands

pytest.importorskip("torch", reason="PyTorch is an extra, and not installed here")

PAGE = HOW_TO / "own-problem.md"
REDUCED = "--algorithms=adpsgd", "--slowdowns=none"
"""Three trials of the sweep, because all of them take minutes."""

WITHOUT_PILOT = (
    "--set=study.ranks=2",  # every rank imports PyTorch
    "--set=optimizer.lr=0.03",
    "--set=measure.target.loss=1.5",
    "--set=study.budget.steps=200",
)
"""The pilot takes minutes, so only the simulation has one."""


@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("name", "options"),
    [("run", WITHOUT_PILOT), ("simulate", ("--target-steps=160",))],
    ids=["run", "simulate"],
)
def test_the_sweep_of_the_workload_has_a_winner(name, options, dsgd_bench, tmp_path):
    workload = "\n\n".join(code_blocks(PAGE, "python"))
    (tmp_path / "model.py").write_text(workload)
    (words,) = (x for x in commands(PAGE) if x[0] == name and "--workload" in x)
    words = [word.replace("job.py", "model.py") for word in words]
    process = dsgd_bench(*words, *REDUCED, *options)
    assert process.returncode == 0, process.stderr
    summary = json.loads((tmp_path / "results/sweep/summary.json").read_text())
    (verdict,) = summary["studies"][0]["winners"]
    assert verdict["fastest"].startswith(("allreduce", "adpsgd"))
