"""The simulator's whole-exchange cost model, compared with the detailed protocol.

Over an `Interconnect`, which `simulate` uses, an operation is a single event and a
whole model is exchanged at once. Over a `AdversarialNetwork` the same algorithms use
blocks, retries and polling, as on MPI. Both must give the same staleness distribution
and the same step time.
"""

import numpy as np
import pytest
from numpy.typing import NDArray

from dsgd_bench import problems
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.fabric.columns import COLUMN_NAMES
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.fabric.virtual.network import AdversarialNetwork, Interconnect
from dsgd_bench.spec.network import LinkSpec, NetworkSpec
from dsgd_bench.spec.trial import ProblemSpec, SlowdownSpec
from dsgd_bench.testing.harness import run_rank
from dsgd_bench.trace.staleness import staleness

MODEL = ProblemSpec("message", batch=1, settings={"dimension": 1000})
SECONDS = 0.01
GRADIENTS = 3200
"""Total over all workers."""

DASGD_GRADIENTS = 640
"""Fewer, because its protocol sends each gradient to every rank."""

SLOW = SlowdownSpec("constant", ranks=(0,), factor=10.0)

NETWORKS = {
    "adpsgd": (2e-5, 8e6),
    "adpsgd-overlapped": (2e-5, 8e6),
    "adpsgd-waitfree": (2e-5, 8e6),
    "adpsgd-quantized": (2e-5, 8e6),
    "acid": (2e-5, 8e6),
    "swift": (2e-5, 1e9),
    "osgp": (2e-5, 1e9),
    "dasgd": (1e-7, 1e11),
}
"""Latency of an operation between two ranks in seconds, and bytes per second.

With locks, an exchange holds them for a tenth of a gradient time. On a
`AdversarialNetwork`, messages to several ranks are serialized and local operations take
as long as remote ones, so both must be negligible for the algorithms that use slots.
"""


def simulate_staleness(
    kind: str,
    network: AdversarialNetwork | Interconnect,
    size: int,
    slowdown: SlowdownSpec,
) -> tuple[NDArray[np.float64], float]:
    """Return all gradients' staleness, sorted, and the mean step time in seconds."""
    problem = problems.make(MODEL, 0)
    records = World(size, network).run(
        lambda fabric: run_rank(
            fabric,
            kind,
            problem=problem,
            spec=MODEL,
            steps=(DASGD_GRADIENTS if kind == "dasgd" else GRADIENTS) // size,
            compute=SECONDS,
            variation=0.1,
            slowdown=slowdown,
        )
    )
    rows = np.array([record.rows for record in records])  # (ranks, steps, columns)
    arrays = {name: rows[..., k] for k, name in enumerate(COLUMN_NAMES)}
    result = staleness(ALGORITHMS[kind].staleness, arrays)
    return np.sort(result[np.isfinite(result)]), float(arrays["duration"].mean())


def ks_distance(one: NDArray[np.float64], other: NDArray[np.float64]) -> float:
    """Return the Kolmogorov-Smirnov distance of two sorted samples."""
    values = np.union1d(one, other)
    shares = (np.searchsorted(s, values, "right") / s.size for s in (one, other))
    return float(np.abs(np.subtract(*shares)).max())


@pytest.mark.slow
@pytest.mark.parametrize("slowdown", [SlowdownSpec(), SLOW], ids=["equal", "one-slow"])
@pytest.mark.parametrize("size", [8, 64])
@pytest.mark.parametrize("kind", NETWORKS)
def test_cost_model_matches_protocol_staleness(
    kind: str, size: int, slowdown: SlowdownSpec
) -> None:
    latency, rate = NETWORKS[kind]
    far = LinkSpec(latency=latency / 2, bandwidth=8 * rate)  # RMA is a round trip
    priced = Interconnect(NetworkSpec(inter_node=far), size)
    protocol = AdversarialNetwork(latency=latency, bandwidth=rate)
    result, seconds = simulate_staleness(kind, priced, size, slowdown)
    expected, whole = simulate_staleness(kind, protocol, size, slowdown)
    assert ks_distance(result, expected) <= 0.02
    assert seconds == pytest.approx(whole, rel=0.01)
