"""The cost of shared cores, on two ranks that are delayed in turn."""

import numpy as np
import pytest

from dsgd_bench.analysis.metrics.shared_cores import estimate_sharing_cost
from tests.support.runs import synthetic

DELAYS = np.eye(2)


class DelayedTrace(dict):
    fabric, model_bytes = "mpi", 1000

    def __init__(self, kind, durations, shares_core=(1, 1), node=(0, 0)):
        self.trial = synthetic.make_trial(kind, ranks=2)
        super().__init__(
            samples=np.full((2, 2), synthetic.BATCH),
            injected_asked=synthetic.COMPUTE_SECONDS * DELAYS,
            duration=synthetic.COMPUTE_SECONDS * durations,
            shares_core=np.array(shares_core),
            node=np.array(node),
            serves=np.zeros(2),
        )


@pytest.mark.parametrize(
    ("kind", "ideal"),
    [
        ("allreduce", np.full((2, 2), 2.0)),
        ("allreduce-balanced", np.full((2, 2), 2.0)),
        ("adpsgd", 1 + DELAYS),
    ],
)
def test_waiting_for_a_delay_is_no_cost(kind, ideal):
    assert estimate_sharing_cost(DelayedTrace(kind, 1.2 * ideal)) == pytest.approx(1.2)


@pytest.mark.parametrize("placement", [{"shares_core": (0, 0)}, {"node": (0, 1)}])
def test_dedicated_cores_and_networks_have_no_estimate(placement):
    assert (
        estimate_sharing_cost(DelayedTrace("adpsgd", 2 + DELAYS, **placement)) is None
    )
