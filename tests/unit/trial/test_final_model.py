"""The final model of plug-in algorithms that do not yield their input array."""

import numpy as np
import pytest

from dsgd_bench.errors import AlgorithmError


@pytest.mark.parametrize("stops", [(), (5, 7)])
@pytest.mark.parametrize(
    ("name", "reference"),
    [("other_array", "in_place"), ("rebinds", "in_place"), ("doubled_view", "doubled")],
)
@pytest.mark.slow
def test_final_model_is_last_one_yielded(run_plugin, name, reference, stops):
    result = run_plugin(name, *stops)
    np.testing.assert_array_equal(
        result["loss_of_mean"], run_plugin(reference)["loss_of_mean"]
    )
    assert len(result.interruptions) == len(stops)


def test_rejects_yield_that_is_not_a_model(run_plugin):
    with pytest.raises(AlgorithmError, match="float32 that is not a flat model"):
        run_plugin("yields_loss")
