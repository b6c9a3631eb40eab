"""An ordinary AdamW script, which gets the pasted lines of an arm."""

import time
from typing import Any

import torch
import torch.distributed as dist
from advised_cluster import read_own_pace
from pasted_lines import PastedLines

from loss_runs import recipe
from loss_runs.arms import Arm, ClockRun, add_argument
from loss_runs.workloads import Workload

BACKWARD_SHARE = 2 / 3


class Padding:
    """Lengthens a gradient, whose parts appear evenly during the backward pass."""

    def __init__(self, model: Any, workload: Workload) -> None:
        self.due, self.seconds, self.is_last = 0.0, 0.0, False
        lead = 0.0
        for parameter in model.parameters():
            parameter.register_hook(lambda _, lead=lead: self._wait(lead))
            lead += BACKWARD_SHARE * parameter.numel() / workload.parameters

    def _wait(self, lead: float) -> None:
        # Only the last micro-batch of a step can overlap with an all-reduce.
        if self.is_last or not lead:
            remaining = self.due - lead * self.seconds - time.monotonic()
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
        self.max_grad_norm = round(arm.clip_factor * recipe.MAX_GRAD_NORM, 2)
        code = add_argument(arm.code, f"max_grad_norm={self.max_grad_norm}")
        self.lines = PastedLines(code)
        self.dataset = recipe.draw_samples(self.model, seed, arm.steps * arm.batch)
        self.step_times: list[float] = []  # the start, and the end of each step

    def train(self) -> None:
        """Execute the pasted lines, with the loop in the place of their dots."""
        bucket_bytes = 4 * self.workload.parameters / max(self.arm.buckets, 1)
        objects = self.model, self.optimizer, self.dataset
        self.lines.execute(self._loop, *objects, bucket_cap_mb=bucket_bytes / 2**20)

    def _loop(self, model: Any, optimizer: Any, loader: Any) -> None:
        lines, padding, workload = self.lines, self.padding, self.workload
        batch_seconds = read_own_pace() * workload.gradient_seconds
        self._begin_step()
        for number, indices in enumerate(loader, start=1):
            padding.seconds = batch_seconds * len(indices) / workload.micro_batch
            padding.due += padding.seconds
            padding.is_last = lines.ends_step(number)
            with lines.accumulating(model, number):
                (model(indices) / lines.accumulation).backward()
            if not lines.ends_step(number):
                continue
            if lines.keeps_ddp:
                torch.nn.utils.clip_grad_norm_(model.parameters(), self.max_grad_norm)
            optimizer.step()
            lines.step_scheduler(self.scheduler, loader)
            optimizer.zero_grad()
            self._begin_step()

    def _begin_step(self) -> None:
        self.padding.due = time.monotonic()  # as in a trial, late wake-ups don't add up
        self.step_times.append(self.padding.due)

    def run(self) -> ClockRun:
        """Time the run from the first step until every rank has the final model."""
        arm = self.arm
        dist.barrier()
        entry = time.monotonic()  # emulated hosts share this clock
        self.train()
        end = max(gather(time.monotonic()))
        start = min(gather(self.step_times[0]))
        loss = recipe.evaluate(self.model) if dist.get_rank() == 0 else None
        return ClockRun(
            self.workload.cell,
            arm.name,
            self.seed,
            arm.batch,
            arm.buckets,
            arm.rate,
            arm.decay_factor,
            arm.steps,
            startup_seconds=round(start - entry, 2),
            seconds=round(end - start, 2),
            loss=gather(loss)[0],
            max_grad_norm=self.max_grad_norm,
        )


def gather(value: object) -> list[Any]:
    """Return every rank's value."""
    values = [None] * dist.get_world_size()
    dist.all_gather_object(values, value)
    return values
