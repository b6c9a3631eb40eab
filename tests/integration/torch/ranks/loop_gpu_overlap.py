"""Checks of the overlap with the backward pass on GPUs; `loop_gpu` runs them."""

from functools import partial

import torch
from torch import nn

from dsgd_bench.pytorch import DistributedOptimizer
from tests.integration.torch.ranks import gpus
from tests.integration.torch.ranks import loop_overlap as habits
from tests.integration.torch.ranks.loop_cases import RANK, Net, sgd_for

MAX_SYNCHRONIZATIONS = 4


def edited(edit, model, optimizer, step):
    habits.plain(model, optimizer, step)
    if step == 2 and RANK:
        gradient = model.branch.weight.grad.data
        gradient.copy_(edit(gradient))


EDITS = torch.neg, torch.flipud, torch.zeros_like, lambda g: g.nextafter(2 * g)
"""Edits that a sum or a norm would miss."""


def train(device, habit, kind="allreduce", **settings):
    """Return the final parameters, and the steps that were overlapped and repeated."""
    with torch.cuda.stream(torch.cuda.Stream()):
        model = Net(0).to(device)
        model.branch.weight.data = model.branch.weight.data.T  # a strided gradient
        inner = sgd_for(kind, model, lr=0.01)
        with DistributedOptimizer(
            model, inner, kind, overlap_backward=True, **settings
        ) as optimizer:
            for step in range(5):
                optimizer.zero_grad()
                habit(model, optimizer, step)
                optimizer.step()
            overlap = optimizer._run.overlap
        counts = overlap.overlapped_steps, overlap.repeated_steps
        return list(model.cpu().parameters()), counts


def compare(habit, **options):
    on_gpu, on_cpu = (train(each, habit, **options) for each in ("cuda", "cpu"))
    torch.testing.assert_close(on_gpu, on_cpu, rtol=0, atol=1e-9)
    return on_gpu[1]


def overlap_equals_the_cpu():
    assert compare(habits.accumulated) == (4, 0)
    for habit in habits.irregular, habits.dropped_and_added, habits.paused:
        compare(habit)
    for options in (
        {"max_grad_norm": 0.01},  # the loop of the mutation tests
        {"collectives": "mpi"},
        {"kind": "allreduce-compressed", "codec": "bfloat16"},
        {"kind": "powersgd", "r": 1},
    ):
        assert all(compare(habits.edited_through_data, **options)), options


def every_edit_of_a_gradient_is_noticed():
    for edit in EDITS:
        assert compare(partial(edited, edit)) == (3, 1)


def count_synchronizations(layers, prepare=lambda model: None, **options):
    """Return the host's synchronizations in a step with a bucket for each layer."""
    model = nn.Sequential(*[nn.Linear(4, 4) for _ in range(layers)]).cuda()
    prepare(model)
    inner = torch.optim.SGD(model.parameters(), lr=1e-3)
    batch = torch.ones(2, 4, device="cuda")

    def step():
        optimizer.zero_grad()
        model(batch).sum().backward()
        optimizer.step()

    options |= {"buckets": layers, "overlap_backward": True}
    with DistributedOptimizer(
        model, inner, "allreduce-bucketed", **options
    ) as optimizer:
        step()
        with gpus.measure() as usage:
            step()
        assert optimizer._run.overlap.overlapped_steps == 1
    return usage.synchronizations or 0


def synchronizations_do_not_grow_with_the_layers():
    few, many = map(count_synchronizations, (16, 64))
    clipped = count_synchronizations(16, max_grad_norm=1e-3)
    print(f"synchronizations: {few} and {many}; with clipping {clipped}")
    rounded = count_synchronizations(16, communication_dtype="bfloat16")
    assert rounded <= MAX_SYNCHRONIZATIONS, rounded
    assert few == many <= clipped <= MAX_SYNCHRONIZATIONS
