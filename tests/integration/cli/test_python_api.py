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
def test_script_launches_ranks_and_runs_a_study(dsgd_bench):
    dsgd_bench.study()
    process = subprocess.run(
        [sys.executable, "-c", PROGRAM],
        cwd=dsgd_bench.folder,
        capture_output=True,
        text=True,
        check=False,
    )
    assert process.stdout == "mpi 3 3\n", process.stderr


PARALLEL_PROGRAM = """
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
def test_script_without_a_main_guard_simulates_in_parallel(dsgd_bench):
    """Child processes must not re-execute the main module."""
    dsgd_bench.study()
    program = dsgd_bench.folder / "program.py"
    program.write_text(PARALLEL_PROGRAM)
    process = subprocess.run(
        [sys.executable, program],
        cwd=dsgd_bench.folder,
        capture_output=True,
        text=True,
        check=False,
    )
    begun, alone, both = process.stdout.splitlines()
    assert (begun, alone) == ("begun", both)
    assert not process.stderr
