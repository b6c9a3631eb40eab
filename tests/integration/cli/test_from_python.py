"""Launching MPI ranks and reading their results through the Python API."""

import subprocess
import sys

import pytest

PROGRAM = """
import pytest
import dsgd_bench as db

results = db.run("tiny.toml", ranks=3, progress=False)
[trace] = results.traces.values()
print(*results.trials["fabric"], *results.trials["ranks"], trace["compute"].shape[0])
"""


@pytest.mark.slow
def test_a_program_runs_a_study_on_ranks_that_it_starts(dsgd_bench):
    dsgd_bench.study()
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM],
        cwd=dsgd_bench.folder,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.stdout == "mpi 3 3\n", done.stderr


AT_ONCE = """
import dsgd_bench as db

print("begun")
alone, both = (
    db.simulate("tiny.toml", ranks=[2, 3], jobs=n, results=str(n), progress=False)
    for n in (1, 2)
)
for results in (alone, both):
    print(*sorted(results.trials["time_per_epoch"]))
"""


@pytest.mark.slow
def test_a_program_without_a_guard_simulates_trials_side_by_side(dsgd_bench):
    """Child processes must not re-execute the main module."""
    dsgd_bench.study()
    program = dsgd_bench.folder / "program.py"
    program.write_text(AT_ONCE)
    done = subprocess.run(
        [sys.executable, program],
        cwd=dsgd_bench.folder,
        capture_output=True,
        text=True,
        check=False,
    )
    begun, alone, both = done.stdout.splitlines()
    assert (begun, alone) == ("begun", both)
    assert not done.stderr
