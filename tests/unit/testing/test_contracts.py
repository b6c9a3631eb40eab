"""The registry of contracts, and the cases to which each applies."""

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.testing import CONTRACTS


def test_contract_applies_only_with_all_its_traits():
    assert CONTRACTS["one-batch"].lacks(ALGORITHMS["allreduce"]) == []
    assert CONTRACTS["one-batch"].lacks(ALGORITHMS["dpsgd"]) == ["identical"]


def test_contract_may_be_limited_to_backend_or_single_rank():
    assert CONTRACTS["memory"].means_something(2, "mpi")
    assert not CONTRACTS["memory"].means_something(2, "virtual")
    assert CONTRACTS["one-worker"].means_something(1, "virtual")
    assert not CONTRACTS["one-worker"].means_something(2, "virtual")
