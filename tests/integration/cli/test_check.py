"""The ``check`` command on MPI ranks, for faults that simulation cannot reveal."""

import pytest

PLUGIN_SOURCE = """
import numpy as np


def mine(x, worker):
    g, step = np.zeros_like(x), 0
    while True:
        yield x
        step += 1
        worker.gradient(x, out=g)
        {line}
        worker.update(x, g)
"""


HANGS = "while worker.fabric.kind == 'mpi' and step == 3 and worker.rank: pass"


@pytest.mark.parametrize(
    ("line", "contract", "message"),
    [
        ("g[:] = 1.0 * g", "memory", "during a step, in models, is 1, expected 0"),
        (
            "if worker.fabric.kind == 'mpi' and step == 3 and worker.rank: 1 / 0",
            "runs",
            "rank 1, step 3: raises ZeroDivisionError: division by zero (mine.py, li",
        ),
        pytest.param(
            HANGS, "runs", "rank 1 is at line 11 of mine.py", marks=pytest.mark.slow
        ),
    ],
)
@pytest.mark.slow
def test_finds_faults_that_occur_only_on_mpi(dsgd_bench, line, contract, message):
    (dsgd_bench.folder / "mine.py").write_text(PLUGIN_SOURCE.format(line=line))
    argv = ("--contract", contract, "--ranks", "2")
    process = dsgd_bench("check", "mine.py:mine", *argv)
    assert process.returncode == 1, process.stderr
    assert f"{contract} failed on 2 ranks, MPI:" in process.stdout
    assert message in process.stdout
    assert "Traceback" not in process.stdout + process.stderr


@pytest.mark.slow
def test_uses_the_transport_of_the_machine_file(dsgd_bench):
    line = "assert worker.fabric.kind != 'mpi' or worker.fabric.reach == {worker.rank}"
    (dsgd_bench.folder / "mine.py").write_text(PLUGIN_SOURCE.format(line=line))
    (dsgd_bench.folder / "machine.toml").write_text('transport = "mpi"')
    argv = ("--contract", "runs", "--ranks", "2", "--machine", "machine.toml")
    process = dsgd_bench("check", "mine.py:mine", *argv)
    assert "1 passed on MPI" in process.stdout, process.stdout + process.stderr
