"""Checks of two workers that FSDP shards over two GPUs each; see `gpus`."""

import os
from functools import cache, partial

import torch
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import CPUOffloadPolicy, MixedPrecisionPolicy, fully_shard

from dsgd_bench.pytorch import DistributedOptimizer, get_rank, init_process_group
from tests.integration.torch.ranks import gpus
from tests.integration.torch.ranks.loop_gpu_overlap import (
    MAX_SYNCHRONIZATIONS,
    count_synchronizations,
)


@cache
def worker_mesh():
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    init_process_group("nccl")
    return init_device_mesh("cuda", (2, 2), mesh_dim_names=("worker", "shard"))["shard"]


def shard(model, **policies):
    for module in (*model, model):
        fully_shard(module, mesh=worker_mesh(), **policies)


def train(kind, policies=None, device="cpu", lr=0.1, **options):
    """Return this rank's final shards. Without `policies`, train whole models."""
    torch.manual_seed(0)
    model = torch.nn.Sequential(torch.nn.Linear(5, 7), torch.nn.Linear(7, 3))
    batches = torch.randn(4, 4, 8, 5)[get_rank()].to(device)
    if policies is None:
        options["ranks_per_worker"] = 2
        model.to(device)
    else:
        shard(model, **policies)
    inner = torch.optim.SGD(model.parameters(), lr)
    with DistributedOptimizer(model, inner, kind, **options) as optimizer:
        for step, batch in enumerate(batches):
            optimizer.zero_grad()
            model(batch).square().mean().backward()
            optimizer.step()
            if step == 1:
                optimizer.load_state_dict(optimizer.state_dict())
    if policies is None:
        return [p.detach().cpu().chunk(2)[get_rank() % 2] for p in model.parameters()]
    return [p.detach().to_local().cpu() for p in model.parameters()]


def compare(kind, policies=None, atol=1e-6, **options):
    run = partial(train, kind, **options)
    torch.testing.assert_close(run(policies or {}), run(), rtol=0, atol=atol)


def synchronous_algorithms_equal_whole_models_on_the_cpu():
    compare("allreduce", overlap_backward=True, max_grad_norm=0.1)
    compare("diloco", every=2, tau=1)
    compare("sgp")


def unsharded_workers_equal_the_cpu():
    with torch.cuda.stream(torch.cuda.Stream()):
        on_gpu, on_cpu = (train("sgp", device=each) for each in ("cuda", "cpu"))
    torch.testing.assert_close(on_gpu, on_cpu, rtol=0, atol=1e-6)


def mixed_precision_and_offloading_train():
    mixed = {"mp_policy": MixedPrecisionPolicy(torch.bfloat16)}
    compare("allreduce", mixed, atol=2e-3, overlap_backward=True)
    compare("allreduce", {"offload_policy": CPUOffloadPolicy()})


def asynchronous_algorithms_stay_near_allreduce():
    expected = train("allreduce", lr=0.002)
    for kind in ("adpsgd", "dasgd"):
        actual = train(kind, {}, lr=0.002)
        torch.testing.assert_close(actual, expected, rtol=0, atol=1e-4)


def synchronizations_do_not_grow_with_the_blocks():
    few, many = (count_synchronizations(blocks, shard) for blocks in (4, 16))
    print(f"synchronizations: {few} and {many}")
    assert few == many <= MAX_SYNCHRONIZATIONS


if __name__ == "__main__":
    gpus.main(globals())
