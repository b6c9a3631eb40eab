"""An ordinary AdamW script, which trains with DDP or inside a printed call."""

import time
from contextlib import nullcontext
from typing import Any

import torch
import torch.distributed as dist
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import fp16_compress_hook
from torch.nn.parallel import DistributedDataParallel

from loss_runs import recipe
from loss_runs.arms import DDP_16_BITS, Arm, ClockRun, add_argument
from loss_runs.workloads import HOSTS, Workload

BACKWARD_SHARE = 2 / 3


class Padding:
    """Lengthens a gradient, whose parts appear evenly during the backward pass."""

    def __init__(self, model: Any, workload: Workload) -> None:
        self.due, self.is_last = 0.0, False
        seconds = BACKWARD_SHARE * workload.gradient_seconds / workload.parameters
        lead = 0.0
        for parameter in model.parameters():
            parameter.register_hook(lambda _, lead=lead: self._wait(lead))
            lead += seconds * parameter.numel()

    def _wait(self, lead: float) -> None:
        # Only the last micro-batch of a step can overlap with an all-reduce.
        if self.is_last or not lead:
            remaining = self.due - lead - time.monotonic()
            if remaining > 0:
                time.sleep(remaining)


class Script:
    """One run of an arm, on one rank."""

    def __init__(self, workload: Workload, arm: Arm, seed: int) -> None:
        self.workload, self.arm, self.seed = workload, arm, seed
        self.model = recipe.create_model(workload.name, seed)
        self.padding = Padding(self.model, workload)
        self.optimizer, self.scheduler = recipe.create_optimizer(
            self.model, arm.steps, arm.rate, arm.decay_factor
        )
        shape = arm.steps, HOSTS, arm.accumulation, workload.micro_batch
        self.batches = recipe.draw_samples(self.model, seed, *shape)[:, dist.get_rank()]
        self.step_starts: list[float] = []

    def train(self, model: Any, optimizer: Any) -> None:
        """Take all steps; a printed call clips by itself, as the answer advises."""
        no_sync, padding = getattr(model, "no_sync", nullcontext), self.padding
        for micro_batches in self.batches:
            padding.due = time.monotonic()  # as in a trial, late wake-ups do not add up
            self.step_starts.append(padding.due)
            for number, indices in enumerate(micro_batches, start=1):
                padding.due += self.workload.gradient_seconds
                padding.is_last = number == len(micro_batches)
                with nullcontext() if padding.is_last else no_sync():
                    (model(indices) / len(micro_batches)).backward()
            if isinstance(model, DistributedDataParallel):
                torch.nn.utils.clip_grad_norm_(model.parameters(), recipe.MAX_GRAD_NORM)
            optimizer.step()
            self.scheduler.step()
            optimizer.zero_grad()

    def train_with_ddp(self) -> None:
        """Train with DDP and, in the arm of that name, its 16-bit hook."""
        bucket_bytes = 4 * self.workload.parameters / self.arm.buckets
        model = DistributedDataParallel(self.model, bucket_cap_mb=bucket_bytes / 2**20)
        if self.arm.name == DDP_16_BITS:
            model.register_comm_hook(None, fp16_compress_hook)
        self.train(model, self.optimizer)

    def train_as_advised(self) -> None:
        """Execute the printed lines, with the loop in the place of their dots."""
        names = {"model": self.model, "optimizer": self.optimizer, "train": self.train}
        call = add_argument(self.arm.call, f"max_grad_norm={recipe.MAX_GRAD_NORM}")
        exec(call.replace("...", "train(model, optimizer)"), names)

    def run(self) -> ClockRun:
        """Time the run from the first step until every rank has the final model."""
        arm = self.arm
        dist.barrier()
        entry = time.monotonic()  # emulated hosts share this clock
        if arm.call:
            self.train_as_advised()
        else:
            self.train_with_ddp()
        end = max(gather(time.monotonic()))
        start = min(gather(self.step_starts[0]))
        loss = recipe.evaluate(self.model) if dist.get_rank() == 0 else None
        return ClockRun(
            self.workload.name,
            arm.name,
            self.seed,
            arm.accumulation,
            arm.buckets,
            arm.rate,
            arm.decay_factor,
            arm.steps,
            startup_seconds=round(start - entry, 2),
            seconds=round(end - start, 2),
            loss=gather(loss)[0],
        )


def gather(value: object) -> list[Any]:
    """Return every rank's value."""
    values = [None] * HOSTS
    dist.all_gather_object(values, value)
    return values
