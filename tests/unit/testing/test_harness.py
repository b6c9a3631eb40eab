"""The harness that runs an algorithm with scripted gradients."""

import numpy as np
import pytest

from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.testing import ContractError
from dsgd_bench.testing.harness import (
    final_global_model,
    initial_model,
    record_models,
    run_rank,
    worker_records,
)


def test_records_models_and_gradients_of_every_step():
    records = World(3).run(lambda f: run_rank(f, "ssgd", slope=lambda *_: 1.0, steps=2))
    first, _ = worker_records(records)
    assert (len(first.models), len(first.gradients), len(first.rows)) == (3, 2, 2)
    np.testing.assert_array_equal(first.gradient_sum, 2.0)
    np.testing.assert_allclose(final_global_model(records), initial_model(0) - 0.2)


def test_rejects_function_that_is_not_a_generator():
    with pytest.raises(ContractError, match="returns None, not a generator"):
        next(record_models(None, [], np.zeros(3)))
