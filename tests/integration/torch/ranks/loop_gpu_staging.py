"""Checks of staging between GPUs on two nodes, in a loop and in a trial; see `gpus`."""

import gc
import os
from contextlib import ExitStack
from functools import partial
from unittest.mock import patch

import numpy as np
import torch

from dsgd_bench import arrays
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.arrays import cuda, memory
from dsgd_bench.config.standard.benchmark_forms import FORMS
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.pairwise import threaded_average
from dsgd_bench.exchanges.sums import sum_receiver
from dsgd_bench.fabric.gpu.fabric import create_gpu_fabric
from dsgd_bench.pytorch import DistributedOptimizer, get_rank
from dsgd_bench.pytorch.driver.segment import Segment
from dsgd_bench.pytorch.job import world
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.testing.harness import ScriptedProblem, make_trial
from dsgd_bench.trial.scoring.snapshot_budget import count_pinned_vectors
from dsgd_bench.trial.worker import TrialWorker
from tests.integration.torch.ranks import gpus, loop_gpu_memory
from tests.support.emulated_cuda import runtime

WIDTH, STEPS, LR = 128, 8, 0.25
MAX_BUS_RATIO = 1.1

CASES = (
    ("adpsgd", {}),
    ("adpsgd-overlapped", {}),
    ("adpsgd-shared", {}),
    ("dasgd", {}),
    ("dasgd", {"every": 4}),
    ("sgp", {}),
    ("osgp", {}),
    ("odsgd", {"warmup": 2}),
)
CASES += tuple((kind, own | {"communication_dtype": "bfloat16"}) for kind, own in CASES)


def split_into_two_nodes():
    """Put the even and the odd ranks on different nodes, before MPI starts."""
    os.environ["MPIR_CVAR_NUM_CLIQUES"] = "2"
    fabric = world.connect()
    assert len(fabric.near) < fabric.size or "MPICH" not in fabric.library
    type(fabric).nodes = lambda self: [f"node{rank % 2}" for rank in range(self.size)]


def run_loop(kind, settings, steps):
    """Train with AdamW, and return the bytes sent."""
    model = torch.nn.Linear(WIDTH, WIDTH).cuda()
    inner = torch.optim.AdamW(model.parameters(), fused=True)
    batch = torch.ones(WIDTH).cuda()
    with DistributedOptimizer(model, inner, kind, **settings) as optimizer:
        traffic = optimizer._run._mpi.ledger.traffic
        for _ in range(0 if optimizer.serves else steps):
            optimizer.zero_grad()
            model(batch).square().mean().backward()
            optimizer.step()
    return traffic.bytes_out


class GpuProblem(ScriptedProblem):
    def gradient(self, x, indices, out, ready=None):
        np.multiply(x, 0.5, out=out)
        return 0.0


def run_trial(kind, settings, steps, optimizer="adamw"):
    """Train with a study's worker and its optimizer, and return the bytes sent."""
    mpi, gpu = world.connect().partition(0), arrays.get_device("cuda", get_rank())
    fabric = create_gpu_fabric(mpi, gpu, "auto")
    problem = GpuProblem(mpi.rank, np.ones(WIDTH**2, np.float32), None, gpu.put)
    trial = make_trial(
        fabric, kind, settings=settings, optimizer=OptimizerSpec(kind=optimizer)
    )
    worker = TrialWorker(trial, problem, fabric, CheckpointState())
    models = ALGORITHMS[kind].start(problem.initial(), worker, settings)
    for step, _ in enumerate(models):
        if step == steps and not worker.serves:
            models.close()
    mpi.close()
    return mpi.ledger.traffic.bytes_out


def count_bytes(run):
    """Return the job's bytes: sent, over the buses, and accessed in host memory.

    A loop's count ends with its algorithm, since the state that it then saves varies.
    """

    def drain_and_stop(*arguments, drain=Segment.drain):
        with counting:
            return drain(*arguments)

    with ExitStack() as counting, patch.object(Segment, "drain", drain_and_stop):
        usage = counting.enter_context(gpus.measure())
        sent = run()
    counts = sent, usage.bus_bytes, usage.mapped_bytes
    return np.sum(world.connect().gather(counts), axis=0)


def only_exchanged_bytes_cross_the_bus(run):
    """A run without steps gives the bytes of the set-up and of the final model."""
    for kind, settings in CASES:
        full, empty = (count_bytes(partial(run, kind, settings, n)) for n in (STEPS, 0))
        sent, crossed, _ = full - empty
        ratio = crossed / (2 * sent)  # every byte that is sent is also received
        if get_rank() == 0:
            print(f"{kind} {settings}: bus / (sent + received) = {ratio:.3f}")
        # Every step crosses the bus, even if two steps share an exchange.
        steps_per_exchange = 2 if kind == "adpsgd-shared" else 1
        assert 0 < ratio <= MAX_BUS_RATIO * steps_per_exchange, kind
        assert full[2] == 0, f"a kernel of {kind} has accessed host memory"


def no_update_is_lost():
    """Gradients are constant, so the final average is known on any schedule."""
    size = world.connect().size
    slope = torch.linspace(1, 2, WIDTH**2).double().view(WIDTH, WIDTH)
    for kind in "adpsgd", "adpsgd-overlapped", "adpsgd-waitfree", "dasgd", "sgp":
        model = torch.nn.Linear(WIDTH, WIDTH, bias=False).double()
        torch.nn.init.zeros_(model.weight)
        with gpus.measure() as usage, torch.cuda.stream(torch.cuda.Stream()):
            inner = torch.optim.SGD(model.cuda().parameters(), lr=LR)
            with DistributedOptimizer(model, inner, kind) as optimizer:
                for step in range(STEPS):
                    model.weight.grad = slope.cuda() * (1 + get_rank())
                    optimizer.step()
                    if step == STEPS // 2:
                        optimizer.load_state_dict(optimizer.state_dict())
            final = model.weight.detach().cpu()
        expected = -LR * STEPS * (size + 1) / 2 * slope
        np.testing.assert_allclose(final, expected, rtol=1e-12, err_msg=kind)
        assert not usage.mapped_bytes, kind


# These limits give this model as many chunks as a large one has.
@patch("dsgd_bench.arrays.vectors.BLOCK_BYTES", 2**12)
@patch.object(sum_receiver, "CHUNK_UNIT", 64)
def trials_pin_no_more_than_is_reserved():
    """Nor may CuPy copy the input of a ufunc in any algorithm."""
    cases = [(form.kind, dict(form.settings)) for form in FORMS if form.settings]
    cases += [(kind, loop_gpu_memory.frequent(kind)) for kind in ALGORITHMS]
    counts, faults = [], []

    def count_pinned(*arguments, gradient=GpuProblem.gradient, **options):
        counts.append(runtime.pinned_bytes() - sum(runtime.cached_pinned))
        return gradient(*arguments, **options)

    for kind, settings in cases:
        gc.collect()
        cuda.PINNED_POOL.free_unused()
        counts.clear()
        with patch.object(GpuProblem, "gradient", count_pinned):
            run_trial(kind, settings, 4, "sgd")
        pinned = max(counts, default=0) / (4 * WIDTH**2)
        trial = make_trial(world.connect(), kind, settings=settings)
        copies = gpus.count_overlapping_inputs()
        if copies or pinned > count_pinned_vectors(trial) + 0.05:
            faults.append(
                f"{kind} pins {pinned:.2f} models, and copies {copies} inputs"
            )
    assert not faults, faults


def sixteen_bit_osgp_is_exact():
    from tests.integration.torch.ranks import loop_sixteen_bit  # it starts MPI

    loop_sixteen_bit.sixteen_bit_osgp_is_exact_on_gpus()


def memory_table_holds():
    for kind in "adpsgd", "dasgd", "sgp":
        loop_gpu_memory.CHECKS[kind]()


CHECKS = {
    "bus_bytes_in_a_loop": partial(only_exchanged_bytes_cross_the_bus, run_loop),
    "bus_bytes_in_a_trial": partial(only_exchanged_bytes_cross_the_bus, run_trial),
}

if __name__ == "__main__":
    memory.CHUNK_BYTES = 24_000  # several chunks, the last one partial
    sum_receiver.CHUNK_UNIT = 6000
    threaded_average.MIN_THREAD_BYTES = 8_000
    split_into_two_nodes()
    torch.optim.SGD([torch.zeros(1)])  # imports much of PyTorch
    gc.freeze()  # every run collects garbage several times
    gpus.main(globals() | CHECKS)
