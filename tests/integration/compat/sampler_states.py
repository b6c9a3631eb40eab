"""Write the states of loops with a `BalancedSampler`: ``mpiexec -n 2 python FILE``.

Each rank's file maps a case to a checkpoint in the second of three epochs, and to the
model at the end of the uninterrupted run.
"""

import copy
import itertools

import torch

from dsgd_bench.pytorch import (
    BalancedSampler,
    DistributedOptimizer,
    get_rank,
    get_world_size,
)

CASES = {"allreduce": {}, "diloco": {"every": 3}, "adpsgd": {}, "dasgd": {}}
SAMPLES, BATCH_SIZE, EPOCHS, SAVED_STEP = 80, 4, 3, 13
MILESTONES = 10, 20

UNORDERED = {"adpsgd", "dasgd"}
"""Cases whose ranks claim batches, in the order in which they happen to step."""


def prefetch(batches):
    """Yield each batch after the next one has been drawn, as a loader's workers do."""
    for batch, _ in itertools.pairwise(itertools.chain(batches, [None])):
        yield batch


def train(case, checkpoint=None, form="state"):
    """Return a checkpoint, the final model and rate, and this call's (epoch, sample)s.

    It resumes from the optimizer's state of the given `form`: "state" or "gathered".
    """
    torch.manual_seed(0)
    model = torch.nn.Linear(2, 1).double()
    data = torch.linspace(-2, 3, 2 * SAMPLES, dtype=torch.float64).sin().view(-1, 2)
    shares = None if case in UNORDERED else [1, 3, 2][: get_world_size()]
    sampler = BalancedSampler(data, BATCH_SIZE, seed=5, shares=shares)
    inner = torch.optim.SGD(model.parameters(), 0.04, momentum=0.5)
    scheduler = torch.optim.lr_scheduler.MultiStepLR(inner, MILESTONES, 0.5)
    optimizer = DistributedOptimizer(model, inner, case, sampler=sampler, **CASES[case])
    if checkpoint is not None:
        optimizer.load_state_dict(checkpoint[form])
        scheduler.load_state_dict(checkpoint["scheduler"])
    visited = []
    with optimizer:
        for epoch in range(sampler.epoch, EPOCHS):
            sampler.set_epoch(epoch)
            for batch in prefetch(sampler):
                optimizer.zero_grad()
                (model(data[batch]) - 1).square().mean().backward()
                optimizer.step()
                sampler.step_scheduler(scheduler)
                visited += [(epoch, index) for index in batch]
                if checkpoint is None and sampler.steps >= SAVED_STEP:
                    checkpoint = copy.deepcopy(
                        {
                            "state": optimizer.state_dict(),
                            "gathered": optimizer.gather_state_dict(),
                            "scheduler": scheduler.state_dict(),
                            "visited": visited,
                        }
                    )
    weights = torch.nn.utils.parameters_to_vector(model.parameters()).detach()
    return checkpoint, weights, scheduler.get_last_lr()[0], visited


if __name__ == "__main__":
    torch.save({case: train(case)[:2] for case in CASES}, f"rank-{get_rank()}.pt")
