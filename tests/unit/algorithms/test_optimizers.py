"""Compatibility of optimizers with algorithms."""

import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import OptimizerUse, placeholder_algorithm
from dsgd_bench.algorithms.optimizers import accepts_optimizer, check_optimizer
from dsgd_bench.errors import ConfigError

MUON = OptimizerUse("Muon", momentum=True)


@pytest.mark.parametrize(
    ("use", "rejecting"),
    [
        (OptimizerUse("SGD", sgd=True), set()),
        (OptimizerUse("SGD", sgd=True, weight_decay=True), set()),
        (OptimizerUse("SGD", sgd=True, momentum=True), {"qgm", "eamsgd"}),
        (MUON, {"qgm", "eamsgd"}),
    ],
)
def test_only_algorithms_with_their_own_rule_reject(use, rejecting):
    accepting = {k for k, entry in ALGORITHMS.items() if accepts_optimizer(entry, use)}
    assert set(ALGORITHMS) - accepting == rejecting
    check_optimizer(placeholder_algorithm("mine"), use)


def test_error_names_the_algorithms_that_accept():
    with pytest.raises(ConfigError, match=r"qgm .* Muon: use SGD .*: sgp, diloco$"):
        check_optimizer(ALGORITHMS["qgm"], MUON, ["sgp", "eamsgd", "diloco"])
