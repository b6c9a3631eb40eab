"""The race's PowerSGD takes the steps of PyTorch's hook."""

from math import prod
from types import SimpleNamespace

import numpy as np
import pytest

from dsgd_bench.arrays.rng import generator
from dsgd_bench.config.training_call import format_hook
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.sweep.powersgd_hook import EARLIEST_START
from dsgd_bench.testing.harness import (
    ScriptedProblem,
    initial_model,
    quadratic_gradient,
    run_rank,
)

torch = pytest.importorskip("torch", reason="PyTorch is an extra, and not installed")

SHAPES = (20, 24), (20,), (10, 3, 3), (8, 8)
"""A weight, a bias, and two matrices on either side of the limit of compression."""

RANK, STEPS, LR = 4, 7, 0.1

KEPT_GROUPS = []
"""The hook's callbacks refer to their group, and a thread of Gloo frees them after the
step has returned. With the last reference, that thread would join itself and abort."""


class Weights(torch.nn.Module):
    """A model whose gradient is its input."""

    def __init__(self, start):
        super().__init__()
        parts = torch.tensor(start).split([prod(shape) for shape in SHAPES])
        self.parts = torch.nn.ParameterList(map(torch.reshape, parts, SHAPES))

    def flatten(self):
        return torch.cat([part.flatten() for part in self.parts])

    def forward(self, gradient):
        return self.flatten() @ gradient


@pytest.fixture
def process_group():
    distributed = torch.distributed
    store = distributed.HashStore()
    distributed.init_process_group("gloo", store=store, rank=0, world_size=1)
    KEPT_GROUPS.append(distributed.group.WORLD)
    yield
    distributed.destroy_process_group()


def train(fabric):
    def slope(rank, step, x):
        noise = generator(step, f"rank {rank}").standard_normal(x.size)
        return quadratic_gradient(rank, step, x) + noise

    start = initial_model(0, sum(map(prod, SHAPES)))
    problem = ScriptedProblem(fabric.rank, start, slope)
    problem.shapes = SHAPES
    settings = {"r": RANK, "start": EARLIEST_START}
    return run_rank(fabric, "powersgd", problem=problem, steps=STEPS, settings=settings)


@pytest.mark.usefixtures("process_group")
def test_three_ranks_take_the_steps_of_the_hook_on_their_mean_gradient(monkeypatch):
    from torch.distributed.algorithms.ddp_comm_hooks import powerSGD_hook

    records = World(3).run(train)
    first_q = torch.tensor(generator(0, "low rank").standard_normal((24 + 9, RANK)))
    by_rows = {24: first_q[:24], 9: first_q[24:]}
    monkeypatch.setattr(torch, "randn", lambda _, rows, *__, **___: by_rows[rows])

    model = Weights(records[0].models[0])
    wrapped = torch.nn.parallel.DistributedDataParallel(model)
    state = powerSGD_hook.PowerSGDState(
        None, RANK, start_powerSGD_iter=EARLIEST_START, min_compression_rate=1
    )
    wrapped.register_comm_hook(state, powerSGD_hook.powerSGD_hook)
    optimizer = torch.optim.SGD(model.parameters(), LR)
    for step in range(STEPS):
        optimizer.zero_grad()
        mean = np.mean([record.gradients[step] for record in records], axis=0)
        wrapped(torch.tensor(mean)).backward()
        optimizer.step()
        expected = model.flatten().detach().numpy()
        np.testing.assert_allclose(records[0].models[step + 1], expected, atol=1e-10)


def wrap_with_printed_hook(model):
    """Return the model under DDP with the printed hook, and the hook's state."""
    settings = {"r": RANK, "start": EARLIEST_START}
    lines = format_hook(SimpleNamespace(kind="powersgd", settings=settings))
    names = {"model": torch.nn.parallel.DistributedDataParallel(model)}
    exec("\n".join(lines), names)
    return names["model"], names["state"]


@pytest.mark.usefixtures("process_group")
@pytest.mark.parametrize("position", [0, 20 * 24], ids=["matrix", "bias"])
def test_the_printed_hook_forgets_an_overflow(position):
    size = sum(map(prod, SHAPES))
    wrapped, _ = wrap_with_printed_hook(Weights(np.zeros(size)))
    are_finite = []
    for step in range(6):
        gradient = torch.tensor(generator(step, "gradient").standard_normal(size))
        if step == 3:
            gradient[position] = torch.inf
        wrapped.zero_grad()
        wrapped(gradient).backward()
        are_finite.append(all(p.grad.isfinite().all() for p in wrapped.parameters()))
    assert are_finite == [True, True, True, False, True, True]


@pytest.mark.usefixtures("process_group")
def test_the_printed_hook_all_reduces_a_sparse_gradient_in_every_step(monkeypatch):
    all_reduce, are_sparse = torch.distributed.all_reduce, []

    def record(tensor, **options):
        are_sparse.append(tensor.is_sparse)
        return all_reduce(tensor, **options)

    table = torch.nn.EmbeddingBag(50, 16, sparse=True)
    model = torch.nn.Sequential(table, torch.nn.Linear(16, 16))
    wrapped, state = wrap_with_printed_hook(model)
    monkeypatch.setattr(torch.distributed, "all_reduce", record)
    for step in range(STEPS):
        wrapped.zero_grad()
        wrapped(torch.tensor([[step, 9]])).sum().backward()
    assert sum(are_sparse) == state.iter == STEPS
