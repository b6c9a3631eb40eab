"""One rank of `finetune`: an ordinary training script, into which code is pasted.

The script has the trial's optimizer and schedule. Like a trial, it keeps snapshots of a
running average of the weights, and evaluates them after the clock has stopped. The
target is reached once the average of every rank has reached it.
"""

import gc
import json
import math
import runpy
import sys
import time
import tomllib
from itertools import count, pairwise
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
from finetune import LENGTH, STUDY, TARGET_STEPS, WORK_RUNS_FILE, Run, Task
from loss_runs.records import append_records
from loss_runs.script import gather
from pasted_lines import PastedLines
from result_files import ROOT
from torch.nn.utils import parameters_to_vector, vector_to_parameters
from torch.optim.lr_scheduler import LambdaLR
from torch.utils.data import DataLoader, DistributedSampler

from dsgd_bench.problems.registry import SHARED_SAMPLE_SEED
from dsgd_bench.problems.sampling import draw_subsample
from dsgd_bench.pytorch import init_process_group
from dsgd_bench.spec.trial import FIRST_WARMUP_MULTIPLIER

STUDY_FILE = ROOT / f"configs/{STUDY}.toml"
TABLES = tomllib.loads(STUDY_FILE.read_text("utf-8"))
MEASURE = TABLES["measure"]

HOLD_FACTOR = 1.5
"""As in a trial, the loss must stay at the target until this multiple of its time."""

make_workload = runpy.run_path(str(ROOT / "configs/models/docstrings.py"))["make"]


class Script:
    """One run of a task, on one rank."""

    def __init__(self, task: Task) -> None:
        self.task, self.lines = task, PastedLines(task.code)
        torch.manual_seed(task.seed)  # the classifier's initial weights
        self.workload = make_workload()
        self.model = self.workload["model"].train()
        self.optimizer = torch.optim.AdamW(
            self.model.parameters(), task.rate, weight_decay=0.0, fused=True
        )
        batch = self.lines.micro_batch * self.lines.accumulation
        self.steps = round(LENGTH * TARGET_STEPS * TABLES["problem"]["batch"] / batch)
        epoch_steps = len(self.workload["train"]) / (dist.get_world_size() * batch)
        self.warmup_steps = task.warmup_epochs * epoch_steps
        self.scheduler = LambdaLR(self.optimizer, self.schedule)
        torch.manual_seed(task.seed * dist.get_world_size() + dist.get_rank())
        self.snapshots: dict[int, Any] = {}  # by step
        self.times: list[float] = []  # the start, and the end of each step

    def schedule(self, step: int) -> float:
        """Return the factor on the rate: a linear warm-up, and then 1."""
        return min(step / self.warmup_steps or FIRST_WARMUP_MULTIPLIER, 1.0)

    def read_batches(self) -> Any:
        """Yield this rank's batches, epoch after epoch."""
        data, collate = self.workload["train"], self.workload["collate"]
        sampler: Any = DistributedSampler(data, seed=self.task.seed)
        size = self.lines.micro_batch
        for epoch in count():
            sampler.set_epoch(epoch)
            yield from DataLoader(
                data, size, sampler=sampler, collate_fn=collate, drop_last=True
            )

    def train(self, model: Any, optimizer: Any, _loader: Any) -> None:
        """Run the loop for which the dots of the pasted code stand."""
        lines, batches, steps = self.lines, self.read_batches(), self.steps
        parameters = list(model.parameters())
        average = parameters_to_vector(parameters).detach()
        parts = average.split([parameter.numel() for parameter in parameters])
        for index in range(MEASURE["snapshots"] + 1):  # touched before the clock starts
            self.snapshots[round(index * steps / MEASURE["snapshots"])] = (
                average.clone()
            )
        torch.autograd.grad(self.model(**next(self.read_batches())).loss, parameters)

        dist.barrier()
        self.times.append(time.monotonic())
        for step in range(1, steps + 1):
            for number in range(1, lines.accumulation + 1):
                with lines.accumulating(model, number):
                    (model(**next(batches)).loss / lines.accumulation).backward()
            optimizer.step()
            self.scheduler.step()
            optimizer.zero_grad()
            weight = 1 / (1 + MEASURE["average_window"] * step)
            for part, parameter in zip(parts, parameters, strict=True):
                part.lerp_(parameter.detach().view(-1), weight)
            if step in self.snapshots:
                self.snapshots[step].copy_(average)
            self.times.append(time.monotonic())

    @torch.no_grad()  # type: ignore[untyped-decorator]
    def evaluate(self, step: int) -> float:
        """Return a snapshot's loss, on the samples that the trials use."""
        data = self.workload["train"]
        indices = draw_subsample(len(data), MEASURE["sample"], SHARED_SAMPLE_SEED)
        chosen = range(len(data)) if indices is None else indices
        vector_to_parameters(self.snapshots[step], self.model.parameters())
        batch = self.workload["collate"]([data[index] for index in chosen])
        return float(self.model.eval()(**batch).loss)

    def find_crossing(self, target: float) -> tuple[float, float]:
        """Return the seconds and steps to the target, between two snapshots."""
        seconds = steps = math.inf
        losses = ((step, self.evaluate(step)) for step in self.snapshots)
        for (before, high), (after, low) in pairwise(losses):
            start, end = (self.times[step] - self.times[0] for step in (before, after))
            if end > HOLD_FACTOR * seconds:
                break
            if not low <= target:  # also if the training has diverged
                seconds = steps = math.inf
            elif high > target:
                share = (high - target) / (high - low)
                seconds = start + share * (end - start)
                steps = before + share * (after - before)
        return seconds, steps

    def run(self, target: float) -> Run:
        """Execute the pasted code, and return the result of the later rank."""
        objects = self.model, self.optimizer, self.workload["train"]
        self.lines.execute(self.train, *objects, gradient_as_bucket_view=True)
        steps = len(self.times) - 1
        own = (
            *self.find_crossing(target),
            (self.times[-1] - self.times[0]) / steps,
            self.evaluate(steps),
        )
        figures = (round(figure, 3) for figure in max(gather(own)))
        return Run(self.task.name, self.task.rate, self.task.seed, *figures)


def main(tasks: Path, target: float) -> None:
    """Run the tasks of a JSON file, and store each result at once."""
    init_process_group("gloo")
    for fields in json.loads(tasks.read_bytes()):
        gc.collect()  # the snapshots of the last run
        run = Script(Task(*fields)).run(target)
        if dist.get_rank() == 0:
            append_records(WORK_RUNS_FILE, [run])
            print(run, flush=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]), float(sys.argv[2]))
