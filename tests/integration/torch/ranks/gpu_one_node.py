"""Checks that no vector crosses the host in a job on one node; see `gpus`."""

from unittest.mock import patch

import numpy as np
import torch

from dsgd_bench import arrays
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.arrays.sixteen_bit import SixteenBitFormat
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.fabric.gpu import ipc_collectives
from dsgd_bench.fabric.gpu.fabric import create_gpu_fabric
from dsgd_bench.fabric.slow_links import with_slow_links
from dsgd_bench.pytorch import DistributedOptimizer, get_rank, get_world_size
from dsgd_bench.pytorch.job import world
from dsgd_bench.pytorch.runs import distributed
from dsgd_bench.spec.trial import SlowLinksSpec
from dsgd_bench.testing.harness import make_trial
from dsgd_bench.trial.worker import TrialWorker
from tests.integration.torch.ranks import gpus
from tests.integration.torch.ranks.loop_gpu_staging import GpuProblem

WIDTH, STEPS = 256, 3
MAX_BUS_BYTES = 0.01 * 4 * WIDTH**2 * STEPS

CHECKSUM_BYTES = 4096 * STEPS
"""With overlap, a step reads two checksums, whose size is that of no model."""

CORE = "allreduce", "adpsgd", "dasgd", "sgp", "odsgd"
SIXTEEN_BITS = {"communication_dtype": "bfloat16"}


def list_forms():
    """Return every form of the core algorithms, in float32 and in 16 bits."""
    kinds = [x for x in ALGORITHMS if x in CORE or ALGORITHMS[x].form_of in CORE]
    forms = [(x, {"warmup": 1} if x.startswith("odsgd") else {}) for x in kinds]
    return forms + [(kind, own | SIXTEEN_BITS) for kind, own in forms]


def open_fabric():
    mpi, gpu = world.connect().partition(0), arrays.get_device("cuda", get_rank())
    return mpi, create_gpu_fabric(mpi, gpu, "auto", needs_atomics=False)


def run_steps(fabric, gpu, kind, settings, start):
    """Return the use of the GPU in a study's steps, and the final model."""
    problem = GpuProblem(fabric.rank, start, None, gpu.put)
    trial = make_trial(fabric, kind, settings=settings)
    worker, x = (
        TrialWorker(trial, problem, fabric, CheckpointState()),
        problem.initial(),
    )
    models = ALGORITHMS[kind].start(x, worker, settings)
    next(models)
    with gpus.measure() as usage:
        for step, _ in enumerate(models, 1):
            if step == STEPS and not worker.serves:
                models.close()
    return usage, arrays.to_host(x)


def trials_stay_on_the_gpus():
    others = [("allreduce-bucketed", {"buckets": 4}), ("odsgd", {"chunks": 5})]
    others += [("osgp", {"split_first": True}), ("sgp", {"graph": "ring"})]
    others += [(kind, {"communication_dtype": "float16"}) for kind in CORE]
    mpi, fabric = open_fabric()
    for kind, settings in list_forms() + others:
        start = np.ones(WIDTH**2, np.float32)
        usage, _ = run_steps(fabric, fabric.gpu, kind, settings, start)
        assert usage.bus_bytes < MAX_BUS_BYTES, (kind, settings, usage)
    assert not mpi.ledger.staging.read()
    fabric.close()
    mpi.close()


def train(kind, width=WIDTH, **options):
    """Return the use of the GPU in a loop with `averaged`, and the models it sees."""
    torch.manual_seed(get_rank())
    model = torch.nn.Linear(width, width, bias=False).cuda()
    inner, batch = torch.optim.SGD(model.parameters(), 0.1), torch.randn(width).cuda()
    with DistributedOptimizer(model, inner, kind, collectives="mpi", **options) as loop:
        with gpus.measure() as usage:
            for step in range(STEPS):
                if not loop.serves:
                    loop.zero_grad()
                    model(batch).square().mean().backward()
                    loop.step()
                if step == STEPS - 2:
                    with loop.averaged():
                        mean = model.weight.detach().clone()
        own = model.weight.detach().cpu()
    return usage, [mean.cpu(), own, model.weight.detach().cpu()]


def loops_stay_on_the_gpus():
    cases = [*list_forms(), ("allreduce", {"overlap_backward": True})]
    cases += [(x, {"ranks_per_worker": get_world_size()}) for x in ("allreduce", "sgp")]
    for kind, options in cases:
        usage, _ = train(kind, **options)
        limit = MAX_BUS_BYTES + CHECKSUM_BYTES * ("overlap_backward" in options)
        assert usage.bus_bytes < limit, (kind, options, usage)


def loops_equal_staged_loops():
    """Both with room for `averaged` on the GPU, and where one rank lacks it."""
    cases = [(kind, own) for kind, own in list_forms() if "adpsgd" not in kind]
    cases = [(kind, own) for kind, own in cases if kind != "dasgd"]
    cases.append(("sgp", {"ranks_per_worker": get_world_size()}))
    for index, (kind, options) in enumerate(cases):
        vectors = 10**12 if index % 3 == 2 and get_rank() else 8
        with patch.object(distributed, "AVERAGING_FREE_VECTORS", vectors):
            _, actual = train(kind, 19, **options)
        _, expected = train(kind, 19, transport="staged", **options)
        torch.testing.assert_close(actual, expected, rtol=0, atol=1e-6, msg=kind)


@patch.object(ipc_collectives, "MAX_WINDOW_BYTES", 1024)
def collectives_take_several_rounds():
    mpi, fabric = open_fabric()
    rank, size, put = mpi.rank, mpi.size, fabric.gpu.put
    form = SixteenBitFormat("bfloat16", put(np.zeros(1, np.float32)))
    for length in (1, 70, 1001):
        pattern = np.arange(length, dtype=np.float32) % 32
        vectors = [put(pattern + 2 * rank) for _ in range(3)]
        with fabric.averaging(vectors[0]), fabric.ipc.averaging(vectors[1], form):
            fabric.average(vectors[2])
        for x in vectors:
            np.testing.assert_allclose(x.get(), pattern + size - 1, rtol=1e-6)
        matrix = put(np.stack([pattern, -pattern]) * (2 * rank + 1))
        fabric.average(matrix)
        np.testing.assert_allclose(matrix.get() / size, [pattern, -pattern], rtol=1e-6)
        fabric.ipc.broadcast(x := put(-pattern * rank), size - 1)
        assert x.get().tobytes() == (-pattern * (size - 1)).tobytes()  # also of -0.0
        blocks = np.add.outer(100 * np.arange(size), pattern)
        sent, received = put(blocks.ravel() + 1000 * rank), put(0 * blocks.ravel())
        fabric.all_to_all(sent, received)
        expected = np.add.outer(1000 * np.arange(size), blocks[rank])
        np.testing.assert_array_equal(received.get(), expected.ravel())
    fabric.close()
    mpi.close()


def zero_gradient(problem, x, indices, out, ready=None):
    out.fill(0.0)
    return 0.0


@patch.object(GpuProblem, "gradient", zero_gradient)
def replicas_are_averaged_over_slow_links():
    """A partner behind a slow link is not mapped, so its replica comes in blocks."""
    mpi, fabric = open_fabric()
    slow = with_slow_links(fabric, SlowLinksSpec(seconds=1e-5))
    pattern = np.arange(5000, dtype=np.float32) % 32
    for kind, settings in ("adpsgd", {}), ("adpsgd", SIXTEEN_BITS), ("acid", {}):
        _, x = run_steps(slow, fabric.gpu, kind, settings, pattern + 64 * mpi.rank)
        models = np.array(mpi.gather(x))
        assert np.ptp(models, axis=0).max() < 64 * (mpi.size - 1)
        expected = pattern + 32 * (mpi.size - 1)
        np.testing.assert_allclose(models.mean(axis=0), expected, rtol=1e-5)
    fabric.close()
    mpi.close()


if __name__ == "__main__":
    gpus.main(globals())
