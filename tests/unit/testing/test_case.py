"""Contract test cases: name resolution, graphs and error conversion."""

import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.testing import Case, ContractError


def test_rejects_unknown_algorithm_with_suggestion():
    with pytest.raises(ConfigError, match=r"no algorithm 'alreduce'.*'allreduce'"):
        Case("alreduce", 2)


def test_adversarial_schedule_tests_one_supported_graph():
    supported = Case("adpsgd", 4).graphs()
    [chosen] = Case("adpsgd", 4, seed=1).graphs()
    assert chosen in supported
    assert {"graph": "one-peer-exponential"} not in supported


def test_exception_on_rank_becomes_contract_error():
    with pytest.raises(ContractError, match="ZeroDivisionError") as raised:
        Case("allreduce", 3).together(lambda fabric: 1 / (fabric.rank - 2))
    assert raised.value.rank == 2


def test_deadlock_becomes_contract_error():
    with pytest.raises(ContractError, match="barrier"):
        Case("allreduce", 2).together(lambda fabric: fabric.rank or fabric.barrier())
