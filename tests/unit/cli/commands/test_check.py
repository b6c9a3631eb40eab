"""Output of the ``check`` command for algorithms with a one-line bug."""

import re
import shlex
from pathlib import Path

import pytest

from dsgd_bench.cli import dispatch
from dsgd_bench.testing import shrinking

PLUGIN_SOURCE = """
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

    def run(*argv, line="", shown="x", contract=""):
        if not argv:
            Path("mine.py").write_text(PLUGIN_SOURCE.format(line=line, shown=shown))
            only = ("--contract", contract) if contract else ()
            argv = ("mine.py:mine", "--no-mpi", *only)
        status = dispatch.main(["check", *argv])
        return status, "".join(capsys.readouterr())

    return run


@pytest.mark.slow
def test_lists_passed_and_inapplicable_contracts(check):
    status, output = check()
    assert status == 0
    passed = re.findall(r"^passed +([\w-]+)", output, re.MULTILINE)
    assert {"runs", "one-worker", "mean-preserving", "one-batch"} <= set(passed)
    assert "not applicable to its traits: fair, consensus" in output
    assert "failed" not in output


@pytest.mark.parametrize(
    ("line", "contract", "ranks", "message"),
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
def test_shows_the_smallest_failing_case_and_how_to_reproduce_it(
    check, line, contract, ranks, message
):
    status, output = check(line=line, contract=contract)
    assert status == 1
    assert "Traceback" not in output
    on = f"{ranks} rank{'s' * (ranks > 1)}"
    expected = f"\n{contract} failed on {on}, schedule 0:\n  {message}"
    assert expected in output
    reproduce = output.partition(expected)[2].splitlines()[1].strip()
    assert reproduce.startswith("dsgd-bench check mine.py:mine --contract")
    status, repeated = check(*shlex.split(reproduce)[2:])
    assert status == 1
    assert expected in repeated


def test_stops_an_endless_loop_and_names_its_line(check, monkeypatch):
    monkeypatch.setattr(shrinking, "TIMEOUT_SECONDS", 0.5)
    status, output = check(line="while step == 3: pass")
    assert status == 1
    assert "loop or wait (mine.py, line " in output
    assert output.count(" failed on") == 1


def test_explains_a_missing_yield_value(check):
    status, output = check(shown="")
    assert status == 1
    assert "yielded no model on rank 0 after 0 steps: yield x at the start" in output


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["mine.py:other"], "does not define other"),
        (["mine.py"], "give a plug-in as 'file.py:name'"),
        (["dpsdg"], "did you mean 'dpsgd'?"),
        (["dpsgd", "--contract", "trafic"], "did you mean 'traffic'?"),
        (["ssgd", "--ranks", "0"], "--ranks: '0' is not an integer from 1"),
    ],
)
def test_rejects_unknown_names_and_invalid_options(check, capsys, argv, message):
    Path("mine.py").write_text(PLUGIN_SOURCE.format(line="", shown="x"))
    try:
        status, output = check(*argv, "--no-mpi")
    except SystemExit as exit_info:
        status, output = exit_info.code, capsys.readouterr().err
    assert status == 2
    assert message in output
