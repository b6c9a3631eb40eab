"""Faulty plug-in algorithms terminate with a one-line error message."""

from collections.abc import Iterator
from typing import Any

import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import algorithm
from dsgd_bench.algorithms.facts import Facts
from dsgd_bench.errors import AlgorithmError, FabricError
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.testing.harness import run_rank


def returns_early(x: Any, worker: Any) -> Iterator[Any]:
    yield x
    yield x


def yields_none(x: Any, worker: Any) -> Iterator[Any]:
    while True:
        yield


def computes_nothing(x: Any, worker: Any) -> Iterator[Any]:
    while True:
        yield x


def skips_collective(x: Any, worker: Any) -> Iterator[Any]:
    g = worker.fabric.zeros_like(x)
    while True:
        yield x
        worker.gradient(x, out=g)
        if worker.rank:
            worker.fabric.average(g)


@pytest.mark.parametrize(
    ("steps", "kind", "said"),
    [
        (returns_early, AlgorithmError, "no model on rank . after 1 steps: yield x"),
        (yields_none, AlgorithmError, "no model on rank . after 0 steps: yield x"),
        (computes_nothing, AlgorithmError, "took no time"),
        (skips_collective, FabricError, "rank 1 waits in all-reduce of 7 x float64"),
    ],
)
@pytest.mark.slow
def test_faulty_algorithm_raises_one_line_error(
    monkeypatch: pytest.MonkeyPatch, steps: Any, kind: type[Exception], said: str
) -> None:
    bad = algorithm("bad", Facts())(steps)
    monkeypatch.setitem(ALGORITHMS, "bad", bad)
    with pytest.raises(kind, match=said) as error:
        World(2).run(lambda fabric: run_rank(fabric, "bad", steps=10**9))
    assert "\n" not in str(error.value)
