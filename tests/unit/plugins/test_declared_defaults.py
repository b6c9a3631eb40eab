"""Defaults of plug-ins in traces that have no facts, read without running the code."""

import pytest

from dsgd_bench.config.naming import algorithm_label
from dsgd_bench.spec.source import PluginSource
from dsgd_bench.spec.trial import AlgorithmSpec, BudgetSpec, ProblemSpec, Trial

NAME = "mine@0123abcd"
CODE = """
raise SystemExit("the plug-in was run")
EVERY: int = 4
def other(x, worker, *, beta=0.5): ...
@algorithm("mine")
def mine(x, worker, *, graph="ring", every=EVERY, beta=-0.9, needed, rate=f()): ...
"""


def label(code, **settings):
    return algorithm_label(
        Trial(
            ranks=2,
            algorithm=AlgorithmSpec(NAME, settings),
            problem=ProblemSpec("quadratic"),
            budget=BudgetSpec(),
            sources={"0123abcd": PluginSource("mine.py", code)},
        )
    )


def test_a_label_omits_the_default_settings():
    assert label(CODE, graph="ring", every=4, beta=-0.9) == NAME
    assert label(CODE, graph="star", beta=0.5, needed=1, rate=2) == (
        f"{NAME}, beta 0.5, star, needed 1, rate 2"
    )


@pytest.mark.parametrize("code", ["", "def (", "\0", "(" * 500, "x = " + "-" * 50_000])
def test_unreadable_code_declares_no_defaults(code):
    assert label(code, graph="ring") == f"{NAME}, ring"
