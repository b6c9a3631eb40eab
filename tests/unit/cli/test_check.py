"""Output of the ``check`` command for algorithms with a one-line bug."""

import re
import shlex
from pathlib import Path

import pytest

from dsgd_bench.cli import dispatch
from dsgd_bench.testing import shrinking

MINE = """
import numpy as np

from dsgd_bench.algorithms.kit import Facts, algorithm


TRAITS = {{"synchronous", "identical", "mean-preserving"}}


@algorithm("mine", Facts(traits=TRAITS, models_sent=1))
def mine(x, worker):
    g, step = np.zeros_like(x), 0
    while True:
        yield {shown}
        step += 1
        worker.gradient(x, out=g)
        worker.fabric.average(g)
        {line}
        worker.update(x, g)
"""


@pytest.fixture
def check(tmp_path, monkeypatch, capsys):
    """Return a function that runs a simulated check for its status and output."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "200")

    def run(*words, line="", shown="x", contract=""):
        if not words:
            Path("mine.py").write_text(MINE.format(line=line, shown=shown))
            only = ("--contract", contract) if contract else ()
            words = ("mine.py:mine", "--no-mpi", *only)
        status = dispatch.main(["check", *words])
        return status, "".join(capsys.readouterr())

    return run


@pytest.mark.slow
def test_what_holds_is_listed_and_what_is_not_promised_named(check):
    status, said = check()
    assert status == 0
    held = re.findall(r"^passed +([\w-]+)", said, re.MULTILINE)
    assert {"runs", "one-worker", "mean-preserving", "one-batch"} <= set(held)
    assert "not applicable to its traits: consensus" in said
    assert "failed" not in said


@pytest.mark.parametrize(
    ("line", "contract", "ranks", "sentence"),
    [
        (
            "if step == 7 and worker.rank == 2: raise ValueError('a bad day')",
            "runs",
            3,
            "rank 2, step 7: raises ValueError: a bad day (mine.py, line 18)",
        ),
        ("if step == 5: g *= np.nan", "runs", 1, "rank 0, step 5: the model in el"),
        (
            "if worker.rank: worker.fabric.barrier()",
            "runs",
            2,
            "rank 0, step 2: collective",
        ),
        ("g *= worker.size", "mean-preserving", 2, "step 1: the step of the mean mod"),
        ("g *= 1 + worker.rank / 9", "identical", 2, "rank 1, step 1: the model in"),
        ("worker.fabric.average(x)", "traffic", 2, "rank 0: the traffic (bytes_"),
    ],
)
def test_what_is_broken_is_shown_in_its_smallest_case(
    check, line, contract, ranks, sentence
):
    status, said = check(line=line, contract=contract)
    assert status == 1
    assert "Traceback" not in said
    on = f"{ranks} rank{'s' * (ranks > 1)}"
    found = f"\n{contract} failed on {on}, schedule 0:\n  {sentence}"
    assert found in said
    again = said.partition(found)[2].splitlines()[1].strip()
    assert again.startswith("dsgd-bench check mine.py:mine --contract")
    status, same = check(*shlex.split(again)[2:])
    assert status == 1
    assert found in same


def test_an_endless_loop_is_ended_and_its_line_named(check, monkeypatch):
    monkeypatch.setattr(shrinking, "TIMEOUT_SECONDS", 0.5)
    status, said = check(line="while step == 3: pass")
    assert status == 1
    assert "loop or wait (mine.py, line " in said
    assert said.count(" failed on") == 1


def test_what_is_no_model_is_refused_with_the_remedy(check):
    status, said = check(shown="")
    assert status == 1
    assert "yielded no model on rank 0 after 0 steps: yield x at the start" in said


@pytest.mark.parametrize(
    ("words", "sentence"),
    [
        (["mine.py:other"], "does not define other"),
        (["mine.py"], "give a plug-in as 'file.py:name'"),
        (["dpsdg"], "did you mean 'dpsgd'?"),
        (["dpsgd", "--contract", "trafic"], "did you mean 'traffic'?"),
        (["ssgd", "--ranks", "0"], "--ranks: '0' is not an integer from 1"),
    ],
)
def test_what_there_is_not_is_one_sentence(check, capsys, words, sentence):
    Path("mine.py").write_text(MINE.format(line="", shown="x"))
    try:
        status, said = check(*words, "--no-mpi")
    except SystemExit as refused:
        status, said = refused.code, capsys.readouterr().err
    assert status == 2
    assert sentence in said
