"""Vector validation and collective cleanup of resources."""

from types import SimpleNamespace

import numpy as np
import pytest

from dsgd_bench.fabric.base import CollectiveResource, check_vector


class RecordingResource(CollectiveResource):
    def __init__(self, *, broken=False):
        self._fabric, self.closed = SimpleNamespace(broken=broken), False

    def close(self):
        self.closed = True


@pytest.mark.parametrize(
    "x", [np.zeros((2, 2)), np.zeros(4)[::2], np.zeros(2, int), np.zeros(2, "f2")]
)
def test_rejects_arrays_that_mpi_would_misinterpret(x):
    with pytest.raises(TypeError, match="contiguous vector of float32 or float64"):
        check_vector(x)


@pytest.mark.parametrize("broken", [False, True])
def test_resource_is_closed_unless_a_rank_has_failed(broken):
    with RecordingResource(broken=broken) as resource:
        pass
    assert resource.closed is not broken


@pytest.mark.parametrize(("error", "closed"), [(GeneratorExit, True), (OSError, False)])
def test_only_generator_exit_allows_collective_cleanup(error, closed):
    resource = RecordingResource()
    with pytest.raises(error), resource:
        raise error
    assert resource.closed is closed
