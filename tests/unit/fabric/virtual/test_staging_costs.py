"""Step times with staging through host memory, against their closed forms."""

import pytest

from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.pairwise.staged_replicas import create_replicas
from dsgd_bench.exchanges.sixteen_bit.fabric import SixteenBitFabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.fabric.virtual.flow_network import create_interconnect
from dsgd_bench.spec.network import (
    GPU_UPDATE,
    PRESETS,
    LinkSpec,
    NetworkSpec,
    StagingSpec,
    UpdateSpec,
)
from dsgd_bench.testing.harness import initial_model, run_rank

GRADIENT_SECONDS = 10.0
BITS = 8e9


def simulate(
    kind, *, bus=0.0, host=0.0, link=1.0, per_node=1, model="flows", transport="auto"
):
    """Return rank 0's step time, and its mean seconds of staging in a step.

    The arguments are a stage's seconds per model. Under AD-PSGD, rank 1 is only a
    target.
    """
    spec = NetworkSpec(
        inter_node=LinkSpec(bandwidth=BITS / link),
        ranks_per_node=per_node,
        wire_bytes=int(BITS / 8),
        model=model,
        staging=StagingSpec(bus and BITS / bus, host and BITS / host, transport),
    )
    start = initial_model(0, 1000)

    def work(fabric):
        is_idle = fabric.rank and kind.startswith("adpsgd")
        record = run_rank(
            fabric,
            kind,
            start=start,
            steps=6,
            compute=GRADIENT_SECONDS * (100 if is_idle else 1),
            settings={"warmup": 0} if kind == "odsgd" else {},
        )
        ledger = fabric.ledger
        return record.rows[-2][1], ledger.drained().get("staging", 0) / ledger.steps

    world = World(2, create_interconnect(spec, 2, model_bytes=start.nbytes))
    return world.run(work)[0]


@pytest.mark.parametrize("model", ["flows", "ports"])
@pytest.mark.parametrize(
    ("kind", "stages", "exposed"),
    [
        ("sgp", {}, 1),
        ("sgp", {"bus": 0.5}, 1),  # the slowest stage of a pipeline counts
        ("sgp", {"bus": 3}, 3),
        ("sgp", {"bus": 3, "host": 4}, 3),
        ("sgp", {"bus": 3, "host": 4, "per_node": 2}, 0),  # CUDA IPC
        ("sgp", {"bus": 3, "host": 4, "per_node": 2, "transport": "staged"}, 4),
        ("sgp", {"bus": 3, "transport": "gpu-aware"}, 1),
        ("adpsgd", {"bus": 3, "transport": "gpu-aware"}, 1),
        ("adpsgd", {"bus": 0.5}, 1),
        ("adpsgd", {"bus": 3}, 3),  # the gradient hides the download
        ("adpsgd", {"bus": 12}, 12 + 2),
        ("adpsgd", {"bus": 3, "host": 20}, 5),  # on four cores
        ("adpsgd", {"bus": 3, "per_node": 2}, 0),  # CUDA IPC
        ("adpsgd-overlapped", {"bus": 3}, 3),
        ("dasgd", {"bus": 3, "host": 4}, 0),
        ("odsgd", {"bus": 3}, 0),
        ("odsgd", {"bus": 7}, 2 * 7 - GRADIENT_SECONDS),
        ("allreduce", {"bus": 3, "host": 4}, 1),  # NCCL
    ],
)
def test_exposed_time(kind, stages, exposed, model):
    seconds, _ = simulate(kind, **stages, model=model)
    assert seconds == pytest.approx(GRADIENT_SECONDS + exposed, abs=0.01)


@pytest.mark.parametrize(
    ("kind", "stages", "staged"),
    [
        ("sgp", {"bus": 3}, 3),  # the download and the upload are concurrent
        ("sgp", {"bus": 3, "host": 4, "per_node": 2}, 0),  # CUDA IPC
        ("sgp", {"bus": 3, "host": 4, "per_node": 2, "transport": "staged"}, 4),
        ("adpsgd", {"bus": 3}, 3 + 3 * 5 / 6),  # the sixth download follows the steps
        ("adpsgd", {"bus": 3, "per_node": 2}, 0),
        ("allreduce", {"bus": 3, "host": 4}, 0),
    ],
)
def test_recorded_staging(kind, stages, staged):
    assert simulate(kind, **stages)[1] == pytest.approx(staged, abs=0.01)


def test_no_preset_stages():
    """A preset's values are part of the ids of its trials."""
    assert {preset.staging for preset in PRESETS.values()} == {StagingSpec()}


@pytest.mark.parametrize(
    ("costs", "seconds"),
    [
        ({}, 0.01),  # only the link
        ({"staging": StagingSpec(1e12, BITS / 3)}, 4),
        ({"staging": StagingSpec(1e12, BITS / 3, "staged"), "ranks_per_node": 2}, 4),
        (
            {
                "staging": StagingSpec(1e12, BITS / 3, "gpu-aware"),
                "update": UpdateSpec(BITS / 0.3),
            },
            0.4,
        ),
        ({"update": UpdateSpec(rate=BITS / 6)}, 8),
        ({"update": GPU_UPDATE}, 4 / 3 * BITS / 100e9),
    ],
)
def test_a_host_core_or_the_gpu_averages_sixteen_bits(costs, seconds):
    """It takes 4/3 of a pass over the float32 model, while the link transfers."""
    link = LinkSpec(bandwidth=BITS / 0.02)
    spec = NetworkSpec(inter_node=link, wire_bytes=int(BITS / 8), **costs)
    x = initial_model(0, 1000).astype("float32")

    def work(fabric):
        wire = SixteenBitFabric(fabric, "bfloat16", x)
        with create_replicas(wire, x.copy(), None, CheckpointState()) as replicas:
            started = fabric.now()
            replicas.average_with(None if fabric.rank else 1)
            return fabric.now() - started

    world = World(2, create_interconnect(spec, 2, model_bytes=x.nbytes))
    assert world.run(work)[0] == pytest.approx(seconds, rel=0.01)
