"""One rank of `advised_loops`: an accumulating loop, on an emulated model."""

import json
import math
import os
import sys
import time
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import torch
from advised_loops import BATCH, GRADIENT_SECONDS, HOSTS, PARAMETERS
from torch.nn.parallel import DistributedDataParallel

from dsgd_bench.analysis.standard.hours.targets import TARGETS
from dsgd_bench.pytorch import (
    DistributedOptimizer,
    average_metric,
    get_rank,
    init_process_group,
)

LAYERS, REPEATS = 4, 3
WIDTH = math.isqrt(PARAMETERS // LAYERS)

WARM_UP_STEPS, TIMED_SECONDS = 2, 3.0
"""Steps that do not count, and the least time of the gradients that do."""


class Model(torch.nn.Module):  # type: ignore[misc]
    """Linear layers whose gradient is padded to the emulated time."""

    def __init__(self) -> None:
        super().__init__()
        layers = (torch.nn.Linear(WIDTH, WIDTH, bias=False) for _ in range(LAYERS))
        self.layers = torch.nn.ModuleList(layers)

    def forward(self, x: torch.Tensor, due: float) -> torch.Tensor:
        """Return the loss; its backward pass ends at the time `due`."""
        for layer in self.layers:
            x = layer(x)
            x.register_hook(lambda _, due=due: sleep_until(due))
            due -= 2 / 3 * GRADIENT_SECONDS / LAYERS
        return x.square().mean()


def sleep_until(due: float) -> None:
    """Sleep until a time of `time.perf_counter`."""
    time.sleep(max(due - time.perf_counter(), 0.0))


def train(model: Any, optimizer: Any, accumulation: int, steps: int = 0) -> float:
    """Return this rank's samples per second."""
    is_ddp = isinstance(model, DistributedDataParallel)
    steps = steps or math.ceil(TIMED_SECONDS / (accumulation * GRADIENT_SECONDS))
    batch, ends = torch.randn(2, WIDTH), []
    for _ in range(WARM_UP_STEPS + steps):
        due = time.perf_counter()  # as in a trial, late wake-ups do not add up
        for remaining in reversed(range(accumulation)):
            due += GRADIENT_SECONDS
            with model.no_sync() if is_ddp and remaining else nullcontext():
                (model(batch, due) / accumulation).backward()
        optimizer.step()
        optimizer.zero_grad()
        ends.append(time.perf_counter())
    return steps * accumulation * BATCH / (ends[-1] - ends[WARM_UP_STEPS - 1])


def run_loop(call: list[str], accumulation: int, steps: int = 0) -> float:
    """Return the samples per second of all ranks in a printed call, or with DDP."""
    model = Model()
    optimizer = torch.optim.SGD(model.parameters(), 1e-3, momentum=0.9)
    if call:
        names: dict[str, Any] = {"model": model, "optimizer": optimizer, "rate": 0.0}
        names |= {"DistributedOptimizer": DistributedOptimizer, "train": train}
        loop = f"rate = train(model, optimizer, {accumulation})"
        exec("\n".join(call).replace("...", loop), names)
        rate = names["rate"]
    else:
        ddp = DistributedDataParallel(model, bucket_cap_mb=4 * WIDTH**2 / 2**20)
        rate = train(ddp, optimizer, accumulation, steps)
    return HOSTS * float(average_metric(rate))


def find_ddp_accumulation() -> int:
    """Return the accumulation of the fewest hours, from DDP's step without any."""
    batch = HOSTS * BATCH
    overhead = batch / run_loop([], 1, steps=5) / GRADIENT_SECONDS - 1
    return round(math.sqrt(overhead * TARGETS["medium"].critical_batch / batch))


def main(loops_file: str, runs_file: str) -> None:
    """Run all loops in interleaved rounds."""
    os.environ["GLOO_SOCKET_IFNAME"] = "eth0"
    init_process_group("gloo")
    torch.manual_seed(get_rank())
    loops = json.loads(Path(loops_file).read_text("utf-8"))
    loops.append({"form": "DDP", "call": [], "accumulation": find_ddp_accumulation()})
    runs = [
        loop | {"delivered": run_loop(loop["call"], loop["accumulation"])}
        for loop in REPEATS * loops
    ]
    if get_rank() == 0:
        Path(runs_file).write_text(json.dumps(runs), "utf-8")


if __name__ == "__main__":
    main(*sys.argv[1:])
