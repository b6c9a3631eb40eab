"""The contracts that every problem must meet, applied to the kind torch."""

import pytest

from tests.unit.problems import test_base

pytest.importorskip("torch", reason="PyTorch is an extra, and not installed here")


@pytest.mark.parametrize(
    "contract",
    [
        test_base.test_batched_evaluation_matches_separate_evaluation,
        test_base.test_subsample_loss_is_within_standard_error,
        test_base.test_gradient_does_not_modify_model_or_batch,
        test_base.test_shapes_cover_the_model,
    ],
)
def test_contract(contract):
    contract("torch")


@pytest.mark.parametrize("dtype", ["float32", "float64"])
def test_the_initial_model_is_reproducible(dtype):
    test_base.test_initial_model_is_reproducible_and_a_copy("torch", dtype)
