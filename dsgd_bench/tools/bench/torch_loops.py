"""The training loops that ``bench loop`` times: plain, wrapped and with DDP."""

import math
import os
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, TypeAlias

import torch
from torch import distributed, nn
from torch.nn.parallel import DistributedDataParallel

from dsgd_bench.fabric.base import Fabric
from dsgd_bench.pytorch import DistributedOptimizer, init_process_group
from dsgd_bench.tools.bench.loop_pairs import ModelShape
from dsgd_bench.tools.bench.options import BenchmarkOptions
from dsgd_bench.tools.bench.timing import TimedCall, time_interleaved

DEFAULT_SHAPE = ModelShape(25)

BATCH = 8

SETUP = f"linear layers, batch {BATCH}, SGD, PyTorch {torch.__version__}"

FORWARD_SHARE = 1 / 3
"""Sleep of the forward pass, relative to the sleep of the backward pass."""

STRAGGLER_STEPS = 5
"""Steps of the straggler in one round; the other ranks train for the same time."""

Optimizer: TypeAlias = torch.optim.Optimizer | DistributedOptimizer


def time_steps(
    fabric: Fabric, nbytes: int, options: BenchmarkOptions
) -> dict[str, list[float]]:
    """Time ``allreduce`` against DDP, or on one rank against plain PyTorch."""
    model, reference = make_model(nbytes), make_model(nbytes)
    own_step = partial(make_step, seed=fabric.rank)
    with (
        gloo_process_group(fabric),
        DistributedOptimizer(model, make_sgd(model), "allreduce") as optimizer,
    ):
        if fabric.size > 1:
            reference = make_ddp(reference)
        variants: dict[str, TimedCall] = {
            "ddp" if fabric.size > 1 else "plain": own_step(
                reference, make_sgd(reference)
            ),
            "allreduce": own_step(model, optimizer),
        }
        return time_interleaved(fabric, variants, options)


def time_straggler(
    fabric: Fabric, nbytes: int, sleep: float, rounds: int
) -> dict[str, list[float]]:
    """Return the number of ranks divided by their total steps per second, by variant.

    This rank sleeps for `sleep` seconds in each step.
    """
    seconds = STRAGGLER_STEPS * fabric.agree(sleep, max)
    own_step = partial(make_step, sleep=sleep, seed=fabric.rank)

    def alone() -> float:
        model = make_model(nbytes)
        return _rate(fabric, own_step(model, make_sgd(model)), seconds=seconds)

    def wait_free() -> float:
        model = make_model(nbytes)
        with DistributedOptimizer(
            model, make_sgd(model), "adpsgd-waitfree"
        ) as optimizer:
            return _rate(fabric, own_step(model, optimizer), seconds=seconds)

    def ddp() -> float:
        model = make_ddp(make_model(nbytes))
        return _rate(fabric, own_step(model, make_sgd(model)), steps=STRAGGLER_STEPS)

    variants = {"ideal": alone, "adpsgd-waitfree": wait_free, "ddp": ddp}
    samples: dict[str, list[float]] = {name: [] for name in variants}
    with gloo_process_group(fabric):
        for _ in range(rounds):
            for name, measure in variants.items():
                samples[name].append(fabric.size / fabric.agree(measure(), sum))
    return samples


def _rate(
    fabric: Fabric,
    step: Callable[[], None],
    *,
    seconds: float = math.inf,
    steps: float = math.inf,
) -> float:
    """Return this rank's steps per second, after one step of warm-up; collective."""
    step()
    fabric.barrier()
    started, count = fabric.now(), 0
    while not count or (count < steps and fabric.now() - started < seconds):
        step()
        count += 1
    return count / (fabric.now() - started)


def make_model(
    nbytes: int,
    shape: ModelShape = DEFAULT_SHAPE,
    dtype: str = "float32",
    backward: float = 0.0,
) -> nn.Module:
    """Return square layers, initialized so that no value becomes subnormal.

    The model is the same on all ranks. If the shape sleeps, the backward pass sleeps
    for `backward` seconds in all.
    """
    torch.manual_seed(0)
    element = getattr(torch, dtype)
    width = max(1, round(math.sqrt(nbytes / element.itemsize / shape.layers)))
    model = nn.Sequential()
    for _ in range(shape.layers):
        layer = nn.Linear(width, width, bias=shape.has_biases, dtype=element)
        nn.init.normal_(layer.weight, std=width**-0.5)
        if shape.has_biases:
            nn.init.zeros_(layer.bias)
        if shape.sleeps:
            layer.register_forward_hook(partial(_sleep, backward / shape.layers))
        model.append(layer)
    return model


def _sleep(seconds: float, _layer: nn.Module, _inputs: object, output: Any) -> None:
    """Sleep in a layer's forward pass, and before it computes its gradient."""
    time.sleep(FORWARD_SHARE * seconds)
    output.register_hook(lambda _: time.sleep(seconds))


def make_sgd(model: nn.Module) -> torch.optim.Optimizer:
    """Return the optimizer that all variants use."""
    return torch.optim.SGD(model.parameters(), lr=1e-4)


def make_ddp(model: nn.Module, **options: Any) -> nn.Module:
    """Wrap a model in DDP, with the option that saves it a copy of the gradient."""
    return DistributedDataParallel(model, gradient_as_bucket_view=True, **options)


def make_step(
    model: nn.Module, optimizer: Optimizer, sleep: float = 0.0, *, seed: int = 0
) -> Callable[[], None]:
    """Return a function that takes one step, on a batch that `seed` determines."""
    weight, stream = next(model.parameters()), torch.Generator().manual_seed(seed)
    inputs = torch.randn(BATCH, weight.shape[1], dtype=weight.dtype, generator=stream)
    return partial(_train_step, model, optimizer, inputs, sleep)


def _train_step(
    model: nn.Module, optimizer: Optimizer, inputs: torch.Tensor, sleep: float
) -> None:
    optimizer.zero_grad()
    loss = model(inputs).square().mean()
    if sleep:
        time.sleep(sleep)
    loss.backward()
    optimizer.step()


@contextmanager
def gloo_process_group(fabric: Fabric) -> Iterator[None]:
    """Join the ranks in a gloo process group; on one host it uses the loopback."""
    if len(set(fabric.nodes())) == 1:
        names = (name for _, name in socket.if_nameindex())
        os.environ["GLOO_SOCKET_IFNAME"] = next(x for x in names if x in ("lo", "lo0"))
    init_process_group("gloo")
    yield
    distributed.destroy_process_group()
    fabric.barrier()
