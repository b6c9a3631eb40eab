"""Checks that repeated `DistributedOptimizer` blocks give back what they took."""

import gc
import tempfile
import tracemalloc
from functools import partial

import torch

from dsgd_bench.pytorch import BalancedSampler, DistributedOptimizer, get_rank
from dsgd_bench.pytorch.job import world
from tests.integration.torch.ranks import census, gpus

WIDTH = 128
MODEL_BYTES = 4 * WIDTH**2

VARIANTS = [
    *((kind, {}) for kind in ("adpsgd", "adpsgd-shared", "dasgd", "sgp", "osgp")),
    ("odsgd", {"warmup": 0}),
    ("odsgd-colocated", {"warmup": 0}),
    ("allreduce", {"overlap_backward": True}),
    ("allreduce", {"overlap_backward": True, "communication_dtype": "bfloat16"}),
    ("allreduce", {"is_balanced": True}),
    ("allreduce", {"is_traced": True}),
    ("localsgd", {"every": 2, "ranks_per_worker": 2}),
    ("diloco", {"every": 2}),
]


def train(model, inner, kind, *, is_balanced=False, is_traced=False, **options):
    """Run one block of about three steps."""
    samples = torch.eye(24, WIDTH)
    batches = torch.arange(get_rank(), 24, 2).split(4)
    if is_balanced:
        batches = options["sampler"] = BalancedSampler(samples, batch_size=4)
    with tempfile.TemporaryDirectory() as folder:
        if is_traced:
            options["trace"] = world.connect().gather(folder)[0]
        with DistributedOptimizer(model, inner, kind, **options) as optimizer:
            for batch in () if optimizer.serves else batches:
                optimizer.zero_grad()
                model(samples[batch].to(model.weight.device)).square().mean().backward()
                optimizer.step()
        world.connect().gather(None)
    inner.zero_grad()


def count():
    gc.collect()
    return census.count_resources(MODEL_BYTES)


def check_blocks(device, kind, options):
    """Check that a second block on a model keeps nothing, not even a hook."""
    model = torch.nn.Linear(WIDTH, WIDTH).to(device)
    inner = torch.optim.SGD(model.parameters(), lr=0.01)
    model_hooks = census.count_hooks(model, *model.parameters())
    train(model, inner, kind, **options)
    first = count(), census.count_hooks(inner)

    tracemalloc.start()
    train(model, inner, kind, **options)
    second = count(), census.count_hooks(inner)
    tracemalloc.stop()
    assert first == second, (kind, options, first, second)
    assert census.count_hooks(model, *model.parameters()) == model_hooks, (
        kind,
        options,
    )


def check_variants(device):
    check_blocks(device, "allreduce", {})  # the first block sets up the job
    gc.collect()
    gc.freeze()  # its imports would make each count slow
    before = count()
    for kind, options in VARIANTS:
        check_blocks(device, kind, options)
        after = count()
        assert after == before, (kind, options, before, after)


if __name__ == "__main__":
    gpus.main({device: partial(check_variants, device) for device in ("cpu", "cuda")})
