"""Trait contracts reject algorithms that lack the trait."""

import pytest

from dsgd_bench.testing import Case, ContractError, traits


@pytest.mark.parametrize(
    ("contract", "has_trait", "lacks_trait"),
    [
        (traits.identical, "allreduce", "dpsgd"),
        (traits.per_gradient_lr, "asgd", "rennala"),
        (traits.eventually_identical, "dasgd", "independent"),
        (traits.push_sum, "sgp", "dpsgd"),
    ],
)
def test_contract_separates_algorithms(contract, has_trait, lacks_trait):
    contract(Case(has_trait, 3))
    with pytest.raises(ContractError):
        contract(Case(lacks_trait, 3))
