"""Write the training-loop states of a release: ``mpiexec -n 2 python loop_states.py``.

Each rank's file maps a case to its state after 7 steps, and to the model after 12.
With the argument ``gathered``, rank 0 writes the gathered states instead. With
``sharded``, on 4 ranks, each rank writes those of its shards.
"""

import copy
import sys

import torch

from dsgd_bench.pytorch import DistributedOptimizer, get_rank, init_process_group

CASES = {
    "allreduce": ("allreduce", {}),
    "compressed": ("allreduce-compressed", {"codec": "topk", "density": 0.3}),
    "diloco": ("diloco", {"every": 3, "tau": 2}),
    "grouped": ("dpsgd", {"ranks_per_worker": 2}),
    "odsgd": ("odsgd", {"warmup": 2}),
    "powersgd": ("powersgd", {"r": 1}),
    "sgp": ("sgp", {}),
}

LATER_CASES = {
    "fragments": ("diloco", {"every": 4, "fragments": 2, "tau": 1}),
    "int4": ("diloco", {"every": 3, "codec": "int4"}),
    "overlap": ("allreduce", {"overlap_backward": True}),
    "server": ("ssgd", {}),
    "adpsgd": ("adpsgd", {}),
    "dasgd": ("dasgd", {}),
}
"""Cases that were first recorded for 7fa615a9, with the argument ``later``."""

UNORDERED = {"adpsgd", "dasgd"}
"""Cases whose result depends on the order in which the ranks happen to step."""


def train(case, state=None, save=DistributedOptimizer.state_dict, mesh=None):
    """Return the state after 7 steps and the final model, resuming from `state`."""
    algorithm, settings = (CASES | LATER_CASES)[case]
    torch.manual_seed(0)
    model = torch.nn.Sequential(torch.nn.Linear(2, 3), torch.nn.Linear(3, 1)).double()
    if mesh is not None:
        from torch.distributed.fsdp import fully_shard

        fully_shard(model, mesh=mesh)
    worker, index = divmod(get_rank(), 2)
    data = torch.linspace(-2, 3, 96, dtype=torch.float64).sin().view(12, 2, 2, 2)
    inner = torch.optim.SGD(model.parameters(), 0.05, momentum=0.5)
    optimizer = DistributedOptimizer(model, inner, algorithm, **settings)
    if state is not None:
        optimizer.load_state_dict(state)
    with optimizer:
        for step in range(optimizer.steps, 0 if optimizer.serves else 12):
            optimizer.zero_grad()
            (model(data[step, index]) - 1 - worker).square().mean().backward()
            optimizer.step()
            if step == 6:
                state = copy.deepcopy(save(optimizer))
    own = [p if mesh is None else p.to_local() for p in model.parameters()]
    return state, torch.cat([p.detach().flatten() for p in own])


if __name__ == "__main__":
    if sys.argv[1:] == ["gathered"]:
        save = DistributedOptimizer.gather_state_dict
        states = {case: train(case, save=save) for case in CASES}
        if get_rank() == 0:
            torch.save(states, "gathered.pt")
    elif sys.argv[1:] == ["later"]:
        states = {case: train(case) for case in LATER_CASES}
        torch.save(states, f"rank-{get_rank()}.pt")
    elif sys.argv[1:] == ["sharded"]:
        init_process_group("gloo")
        names = "worker", "shard"
        mesh = torch.distributed.init_device_mesh("cpu", (2, 2), mesh_dim_names=names)
        states = {case: train(case, mesh=mesh["shard"]) for case in ("diloco", "odsgd")}
        torch.save(states, f"rank-{get_rank()}.pt")
    else:
        torch.save({case: train(case) for case in CASES}, f"rank-{get_rank()}.pt")
