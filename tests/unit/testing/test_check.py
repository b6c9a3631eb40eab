"""Checking an algorithm against a selection of contracts."""

import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import from_plugin
from dsgd_bench.errors import ConfigError
from dsgd_bench.testing.check import CheckOptions, check_algorithm, select_contracts


def test_rejects_unknown_contract():
    with pytest.raises(ConfigError, match="there is no contract 'run'"):
        select_contracts(["run"])


def test_contract_that_does_not_apply_has_no_backend():
    options = CheckOptions(select_contracts(["runs", "push-sum"]), ranks=2, seed=0)
    results = [(r.backend, r.violation) for r in check_algorithm("allreduce", options)]
    assert results == [("virtual", None), ("", None)]


def test_stops_if_algorithm_does_not_run(monkeypatch):
    def returns_early(x, worker):
        yield x

    monkeypatch.setitem(ALGORITHMS, "faulty", from_plugin("faulty", returns_early))
    [result] = check_algorithm("faulty", CheckOptions(ranks=1, seed=0))
    assert result.contract.name == "runs"
    assert "yielded no model" in str(result.violation.error)
