"""The README and the tutorial "Your first sweep": their commands, reduced."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.manual import README, code_blocks, commands
from tests.support.paths import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

TUTORIAL = ROOT / "docs/getting-started/first-sweep.md"
REDUCED = ("--set=algorithm.kind=allreduce", "--set=slowdown.kind=none", "--nodes=4")
SHORT = ("--set=measure.target.loss=1.9", "--set=study.budget.samples=240")


@pytest.mark.parametrize("page", [README, TUTORIAL], ids=["readme", "tutorial"])
def test_the_commands_and_the_script_run_in_their_order(page, command, no_figures):
    """Other tests launch ranks and submit jobs, so this one simulates the trials."""

    def follow(*words):
        status, errors = command(*words)
        assert status == 0, f"{words}: {errors}"

    follow("simulate", "sweep", *REDUCED, "--add=adpsgd")  # make sweep
    for name, *words in commands(page):
        if {"--workload", "--size", "fetch"} & set(words):
            continue  # they need PyTorch or CIFAR-10, and have tests of their own
        if "--algorithms" in words:  # these options conflict with those of REDUCED
            follow("simulate", *words, *SHORT, "--results=axes")
        elif name in ("run", "simulate"):
            follow("simulate", *words, *REDUCED)
        elif name == "submit":
            follow(name, *words, "--dry-run")
            results = words[words.index("--results") + 1]
            follow("simulate", words[0], *REDUCED, "--results", results)
        else:
            follow(name, *words)
    folder = "cluster/sweep" if page == README else "results/mine"
    assert Path(folder, "report.html").exists()

    for script in code_blocks(page, "python"):
        printed = Mock()
        exec(script, {"print": printed})
        printed.assert_called()
