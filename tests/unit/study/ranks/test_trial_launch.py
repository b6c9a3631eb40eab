"""Diagnosis of a launched trial that fails."""

import sys
from pathlib import Path

import pytest

from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import runner
from tests.support.studies.tiny_trial import STUDY, QuietDisplay


def test_explains_ranks_that_hang_in_native_code(tmp_path: Path) -> None:
    """Mimic `faulthandler` ending a process whose library holds the GIL."""
    script = (
        "import faulthandler, time; faulthandler.dump_traceback_later(0.1, exit=True); "
        "time.sleep(60)"
    )
    hangs = Machine(launcher=(sys.executable, "-c", script, "{ranks}"))
    [(_, reason)] = runner.run_study(STUDY, hangs, tmp_path, QuietDisplay()).failed
    assert "the launcher exited with status 1: a rank hung" in reason


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("Runtime environment uses unsupported PMI version PMIx.", "srun --mpi=pmi2"),
        ("srun: error: Invalid generic resource", "16: srun: error: Invalid generic"),
    ],
)
def test_gives_the_cause_of_a_failed_launch(line, cause, tmp_path):
    output = f"{line}\nsrun: error: node1: tasks 0-1: Exited with exit code 16"
    script = f"print({output!r}); raise SystemExit(16)"
    fails = Machine(launcher=(sys.executable, "-c", script, "{ranks}"))
    [(_, reason)] = runner.run_study(STUDY, fails, tmp_path, QuietDisplay()).failed
    assert cause in reason
