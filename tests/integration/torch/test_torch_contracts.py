"""The contracts that every problem must meet, applied to the kind torch."""

import pytest

from tests.unit.problems import test_problems as contracts

pytest.importorskip("torch", reason="PyTorch is an extra, and not installed here")


@pytest.mark.parametrize(
    "contract",
    [
        contracts.test_models_are_evaluated_together_as_they_are_alone,
        contracts.test_a_sample_estimates_the_loss_within_its_error,
        contracts.test_neither_the_model_nor_the_batch_is_changed,
        contracts.test_the_parameters_fill_the_model,
    ],
)
def test_contract(contract):
    contract("torch")


@pytest.mark.parametrize("dtype", ["float32", "float64"])
def test_the_initial_model_is_reproducible(dtype):
    contracts.test_the_first_model_is_the_same_on_every_rank_and_new_every_time(
        "torch", dtype
    )
