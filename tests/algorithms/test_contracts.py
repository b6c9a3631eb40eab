"""The contracts of `dsgd_bench.testing`, applied to every registered algorithm."""

import inspect
import re
from collections.abc import Callable

import numpy as np
import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.facts import TRAITS
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.testing import traits
from dsgd_bench.testing.case import Case
from dsgd_bench.testing.contracts import CONTRACTS, Contract
from dsgd_bench.testing.harness import run_rank
from tests.support.worlds import Ranks

every = pytest.mark.parametrize("kind", ALGORITHMS)


def promised(belongs: Callable[[Contract], bool]) -> pytest.MarkDecorator:
    """Parametrize a test over these contracts and the algorithms they apply to."""
    cases = [
        pytest.param(contract, kind, id=f"{name}-{kind}")
        for name, contract in CONTRACTS.items()
        for kind, algorithm in ALGORITHMS.items()
        if belongs(contract) and not contract.lacks(algorithm)
    ]
    return pytest.mark.parametrize(("contract", "kind"), cases)


@promised(lambda contract: not (contract.alone or contract.only))
def test_an_algorithm_keeps_what_it_promises(
    world: Ranks, size: int, contract: Contract, kind: str
) -> None:
    contract.holds(Case(kind, size, ranks=world))


@promised(lambda contract: contract.alone)
def test_a_single_worker_does_what_it_promises(
    world: Ranks, contract: Contract, kind: str
) -> None:
    contract.holds(Case(kind, 1, ranks=world))


@promised(lambda contract: contract.holds is traits.same_everywhere)
def test_mpi_and_virtual_time_give_the_same_models(
    world: Ranks, size: int, contract: Contract, kind: str
) -> None:
    contract.holds(Case(kind, size, ranks=world))


@promised(lambda contract: contract.only == "virtual")
def test_an_algorithm_keeps_what_it_promises_on_a_hostile_schedule(
    contract: Contract, kind: str
) -> None:
    contract.holds(Case(kind, 3, seed=1))


@pytest.mark.parametrize(
    "kind", [name for name, a in ALGORITHMS.items() if not a.synchronous]
)
def test_another_seed_gives_another_run(kind: str) -> None:
    """Otherwise testing several schedule seeds would add no coverage."""
    one, other = (Case(kind, 3, seed=seed).walk(steps=6) for seed in (1, 2))
    assert [w.rows for w in one] != [w.rows for w in other]


@every
def test_unknown_settings_are_refused_by_name(kind: str) -> None:
    with pytest.raises(TypeError, match="colour"):
        ALGORITHMS[kind].steps(np.zeros(2), None, colour="red")


@pytest.mark.parametrize(
    "kind", [name for name, a in ALGORITHMS.items() if "graph" in a.settings]
)
def test_unknown_graphs_are_refused_by_name(kind: str) -> None:
    with pytest.raises(ConfigError, match="did you mean 'ring'"):
        World(2).run(lambda fabric: run_rank(fabric, kind, settings={"graph": "rong"}))


@every
def test_a_module_says_paper_traffic_memory_and_fixed_point(kind: str) -> None:
    text = inspect.getdoc(inspect.getmodule(ALGORITHMS[kind].steps)) or ""
    assert re.search(r"arXiv:\d{4}\.\d{4,5}", text)
    for word in ("Traffic", "Memory", "Fixed point"):
        assert re.search(rf"^{word} +\S", text, re.MULTILINE), word
    assert "<-" in text


@every
def test_traits_are_known_and_do_not_contradict_each_other(kind: str) -> None:
    algorithm = ALGORITHMS[kind]
    assert algorithm.name == kind
    assert algorithm.traits <= TRAITS.keys()
    assert len(algorithm.traits & {"synchronous", "asynchronous"}) == 1
