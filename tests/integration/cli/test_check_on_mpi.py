"""The ``check`` command on MPI ranks, for faults that simulation cannot reveal."""

import pytest

MINE = """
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
    ("line", "contract", "sentence"),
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
def test_what_is_broken_on_mpi_only_is_found_there(
    dsgd_bench, line, contract, sentence
):
    (dsgd_bench.folder / "mine.py").write_text(MINE.format(line=line))
    words = ("--contract", contract, "--ranks", "2")
    done = dsgd_bench("check", "mine.py:mine", *words)
    assert done.returncode == 1, done.stderr
    assert f"{contract} failed on 2 ranks, MPI:" in done.stdout
    assert sentence in done.stdout
    assert "Traceback" not in done.stdout + done.stderr
