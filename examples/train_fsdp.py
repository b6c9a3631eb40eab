"""Train a model that FSDP shards within each worker, with checkpoints.

    mpiexec -n 4 python train_fsdp.py --shards 2 --algorithm diloco --every 5

The task is a synthetic regression. A second run with more --steps resumes from the
checkpoint of the first.
"""

import argparse
from pathlib import Path

import torch
import torch.distributed.checkpoint as dcp
from torch import nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard

from dsgd_bench.pytorch import (
    DistributedOptimizer,
    average_metric,
    get_local_rank,
    get_rank,
    get_world_size,
    init_process_group,
)

FEATURES, WIDTH, BATCH = 8, 64, 32


def parse_arguments():
    """Return the command-line arguments."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add = parser.add_argument
    add("--shards", type=int, default=2, help="ranks per worker")
    add("--algorithm", default="diloco", help="an algorithm without a server")
    add("--every", type=int, help="steps between exchanges, if the algorithm has it")
    add("--steps", type=int, default=40, help="mean number of steps per rank")
    add("--out", type=Path, default=Path("fsdp-run"), help="folder for checkpoints")
    return parser.parse_args()


def create_model(device, shards):
    """Return a model that is sharded over `shards` consecutive ranks."""
    shape = get_world_size() // shards, shards
    mesh = init_device_mesh(device, shape, mesh_dim_names=("worker", "shard"))
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(FEATURES, WIDTH), nn.Tanh(), nn.Linear(WIDTH, 1))
    fully_shard(model[0], mesh=mesh["shard"])
    return fully_shard(model, mesh=mesh["shard"])


def compute_loss(model, device, batch_number):
    """Return the loss of one of this rank's mini-batches."""
    seed = batch_number * get_world_size() + get_rank()
    x = torch.randn(BATCH, FEATURES, generator=torch.Generator().manual_seed(seed))
    x = x.to(device)
    return (model(x) - x.mean(1, keepdim=True) - 1).square().mean()


@torch.no_grad()
def print_validation_loss(label, model, device):
    """Print the mean loss of all ranks, each of which must take part in FSDP."""
    loss = average_metric(compute_loss(model, device, 0))
    if get_rank() == 0:
        print(f"validation loss {label}: {loss:.4f}", flush=True)


def complete_checkpoints(out):
    """Return the checkpoints in order; `dcp.save` writes the metadata last."""
    folders = [out, *sorted(out.glob("step-*"))]
    return [folder for folder in folders if (folder / "state/.metadata").exists()]


def main():
    """Resume if possible, train, and save."""
    arguments = parse_arguments()
    device = "cuda" if torch.cuda.is_available() else "cpu"
    if device == "cuda":
        torch.cuda.set_device(get_local_rank() % torch.cuda.device_count())
    init_process_group()
    model = create_model(device, arguments.shards)
    adamw = torch.optim.AdamW(model.parameters(), lr=0.01)
    settings = {"every": arguments.every} if arguments.every else {}
    optimizer = DistributedOptimizer(model, adamw, arguments.algorithm, **settings)
    if saved := complete_checkpoints(arguments.out):
        dcp.load({"optimizer": optimizer}, checkpoint_id=saved[-1] / "state")

    with optimizer:
        with optimizer.averaged():
            print_validation_loss(f"at step {optimizer.steps}", model, device)
        while optimizer.global_steps < arguments.steps * get_world_size():
            optimizer.zero_grad()
            compute_loss(model, device, 1 + optimizer.steps).backward()
            optimizer.step()

    # The model is now the average, and the optimizer's state has each worker's own.
    print_validation_loss(f"at step {optimizer.steps}", model, device)
    folder = arguments.out / f"step-{optimizer.global_steps:012}"
    if folder not in saved:  # a crash while overwriting it would destroy it
        dcp.save(model.state_dict(), checkpoint_id=folder / "model")
        dcp.save({"optimizer": optimizer}, checkpoint_id=folder / "state")


if __name__ == "__main__":
    main()
    torch.distributed.destroy_process_group()
