"""The case ``balanced`` of ``bench loop``: epochs with and without load balancing."""

import time
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any, NamedTuple

import torch
from torch import nn
from torch.utils.data import DataLoader, DistributedSampler, TensorDataset

from dsgd_bench.fabric.base import Fabric
from dsgd_bench.pytorch import BalancedSampler, DistributedOptimizer
from dsgd_bench.tools.bench.output import OutputRow, fom, format_table
from dsgd_bench.tools.bench.torch_adapters import SCRIPTS
from dsgd_bench.tools.bench.torch_loops import Optimizer, make_ddp, make_sgd

DDP, PLAIN = "ddp", "plain"

BATCH, WIDTH = 32, 128

SLOWDOWN = 4.0
"""Compute time of rank 0 per sample, relative to that of the other ranks."""

EQUAL_DIVISOR, DDP_DIVISOR = 3, 15
"""Epochs with constant shares have nothing to learn, and are shorter by this factor."""

SETUP = f"2 linear layers of width {WIDTH}, mean batch {BATCH}, SGD"


class Epoch(NamedTuple):
    """An epoch of `steps` steps per rank, in which rank 0 is slower by `slowdown`."""

    algorithm: str
    is_balanced: bool
    slowdown: float
    steps: int
    loop: str = PLAIN


def compare_epochs(
    fabric: Fabric, loop: str, algorithms: Sequence[str], steps: int, seconds: float
) -> list[str]:
    """Return the results of a loop with a straggler, for `algorithms` and for DDP."""
    epochs = [Epoch(name, True, SLOWDOWN, steps, loop) for name in algorithms]
    epochs.append(Epoch(DDP, False, SLOWDOWN, max(1, steps // DDP_DIVISOR), loop))
    rows, foms, prefix = [], [], "" if loop == PLAIN else f"{loop}_"
    for epoch in epochs:
        row, ratio = _measure(fabric, epoch, seconds)
        rows.append(row)
        foms.append(fom(f"loop_balanced_{prefix}{epoch.algorithm}_time", ratio, "1"))
    title = f"# Loop {loop}: rank 0 is {SLOWDOWN:g} times slower"
    return [title, *format_table(rows), *foms]


def measure_cost(
    fabric: Fabric, algorithms: Sequence[str], steps: int, seconds: float
) -> list[str]:
    """Return the sampler's cost in the plain loop, without a straggler."""
    rows, foms, short = [], [], max(1, steps // EQUAL_DIVISOR)
    for name in algorithms:
        (equal, base), (balanced, ratio) = (
            _measure(fabric, Epoch(name, is_balanced, 1.0, short), seconds)
            for is_balanced in (False, True)
        )
        cost = 100 * (ratio / base - 1)
        rows += [equal | {"Cost(%)": "-"}, balanced | {"Cost(%)": f"{cost:.1f}"}]
        foms.append(fom(f"loop_balanced_{name}_cost", cost, "%"))
    return ["# No straggler", *format_table(rows), *foms]


def _measure(fabric: Fabric, epoch: Epoch, seconds: float) -> tuple[OutputRow, float]:
    """Return an epoch's row, and its time relative to that at the sum of the speeds."""
    times, samples = zip(*fabric.gather(_train(fabric, epoch, seconds)), strict=True)
    speed = fabric.size - 1 + 1 / epoch.slowdown
    ideal = epoch.steps * seconds * fabric.size / speed
    row = {
        "Algorithm": epoch.algorithm,
        "Shares": "balanced" if epoch.is_balanced else "equal",
        "Samples": str(sum(samples)),
        "Rank0(%)": f"{100 * samples[0] / sum(samples):.1f}",
        "Epoch(s)": f"{max(times):.3f}",
        "Ideal(s)": f"{ideal:.3f}",
        "Ratio": f"{max(times) / ideal:.3f}",
    }
    return row, max(times) / ideal


def _train(fabric: Fabric, epoch: Epoch, seconds: float) -> tuple[float, int]:
    """Run an ordinary loop for an epoch; return this rank's seconds and samples."""
    torch.manual_seed(0)
    data = TensorDataset(torch.randn(epoch.steps * fabric.size * BATCH, WIDTH))
    model: nn.Module = nn.Sequential(nn.Linear(WIDTH, WIDTH), nn.Linear(WIDTH, WIDTH))
    per_sample = seconds / BATCH * (epoch.slowdown if fabric.rank == 0 else 1.0)
    if epoch.loop == PLAIN:
        return _plain_loop(fabric, epoch, model, data, per_sample)
    timed = SleepingModel(fabric, model, per_sample)
    SCRIPTS[epoch.loop](
        timed, data, BATCH, epoch.algorithm if epoch.is_balanced else None
    )
    return timed.elapsed, timed.samples


def _plain_loop(
    fabric: Fabric,
    epoch: Epoch,
    model: nn.Module,
    data: TensorDataset,
    per_sample: float,
) -> tuple[float, int]:
    sampler = BalancedSampler(data, BATCH) if epoch.is_balanced else None
    if sampler is None:
        equal: Any = DistributedSampler(data, fabric.size, fabric.rank)
        loader = DataLoader(data, BATCH, sampler=equal)
    else:
        loader = DataLoader(data, batch_sampler=sampler)
    sgd = make_sgd(model)
    block: AbstractContextManager[Optimizer]
    if epoch.algorithm == DDP:
        model, block = make_ddp(model), nullcontext(sgd)
    else:
        block = DistributedOptimizer(model, sgd, epoch.algorithm, sampler=sampler)
    with block as optimizer:
        fabric.barrier()
        started, samples = time.perf_counter(), 0
        stepped = started
        for (x,) in loader:  # loading is part of a rank's time per sample
            until = stepped + per_sample * len(x)
            optimizer.zero_grad()
            loss = model(x).square().mean()
            if epoch.algorithm == DDP:  # its backward pass waits for the other ranks
                time.sleep(max(0.0, until - time.perf_counter()))
            loss.backward()
            time.sleep(max(0.0, until - time.perf_counter()))
            optimizer.step()
            stepped, samples = time.perf_counter(), samples + len(x)
        return stepped - started, samples


class SleepingModel(nn.Module):
    """A model whose forward and backward pass take `seconds` per sample in all.

    It times an epoch from inside a framework: from the first forward pass, in which the
    ranks meet, to the end of the last backward pass.
    """

    def __init__(self, fabric: Fabric, layers: nn.Module, seconds: float) -> None:
        super().__init__()
        self._fabric, self.layers, self._seconds = fabric, layers, seconds
        self.samples, self._started, self.elapsed = 0, 0.0, 0.0

    def forward(self, x: torch.Tensor) -> dict[str, torch.Tensor]:
        """Return the loss, whose backward pass sleeps before the first layer."""
        if not self.samples:
            self._fabric.barrier()
            self._started = time.perf_counter()
        until = time.perf_counter() + self._seconds * len(x)
        self.samples += len(x)
        first, second = self.layers.children()
        hidden = first(x)
        hidden.register_hook(lambda _: self._sleep(until))
        return {"loss": second(hidden).square().mean()}

    def _sleep(self, until: float) -> None:
        time.sleep(max(0.0, until - time.perf_counter()))
        self.elapsed = time.perf_counter() - self._started
