"""Seeded runs that resume on other ranks: ``python -m MODULE FOLDER LAUNCH SEEDS``.

The test launches this script four times, on different numbers of ranks. A case is one
training run, cut into three jobs, each of which belongs to one of the launches. The
scripts of `recommend` take part in every launch.
"""

import math
import random
import sys
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import chain, islice
from pathlib import Path

import pytest
import torch
from torch.optim import lr_scheduler as schedulers
from torch.utils.data import DataLoader

from dsgd_bench.pytorch import BalancedSampler, DistributedOptimizer
from dsgd_bench.tools.recommender.conditions import Conditions
from tests.integration.torch.ranks import loop_scripts
from tests.integration.torch.ranks.loop_balancing import RANK, SIZE, Prefetching, gather
from tests.support.sweeps import sweep

LAUNCHES, EPOCHS, GLOBAL_BATCH, RANK_BATCH = 4, 3, 12, 4

SCRIPTS, SCRIPT_STEPS = ("allreduce", "allreduce-balanced", "diloco", "adpsgd"), 20

ALGORITHMS = (
    ("allreduce", {}),
    ("adpsgd", {}),
    ("diloco", {"every": 3}),
    ("dasgd", {}),
    ("sgp", {}),
    ("asgd", {}),
    ("osgp", {}),
    ("ssgd", {}),
    ("adpsgd", {"ranks_per_worker": 2 - SIZE % 2}),
)

SCHEDULERS = (
    lambda sgd, steps: schedulers.MultiStepLR(sgd, [steps // 3, steps // 2], 0.1),
    lambda sgd, steps: schedulers.OneCycleLR(sgd, 0.01, total_steps=steps),
    schedulers.CosineAnnealingLR,
    lambda sgd, steps: schedulers.LambdaLR(sgd, lambda step: 1 - step / steps),
    lambda sgd, _: schedulers.ChainedScheduler(
        [schedulers.LinearLR(sgd), schedulers.ExponentialLR(sgd, 0.9)]
    ),
    lambda sgd, _: schedulers.SequentialLR(
        sgd, [schedulers.LinearLR(sgd), schedulers.StepLR(sgd, 2, 0.8)], [5]
    ),
    lambda sgd, _: schedulers.CosineAnnealingWarmRestarts(sgd, 7),
)


@dataclass
class Case:
    """A run, whose `jobs` are pairs of a launch and the epochs after which it stops."""

    seed: int

    def __post_init__(self):
        draw = random.Random(self.seed)
        self.algorithm, self.settings = ALGORITHMS[self.seed % len(ALGORITHMS)]
        self.create_scheduler = SCHEDULERS[self.seed % len(SCHEDULERS)]
        self.data = torch.arange(draw.choice([72, draw.randrange(60, 100)]))
        self.keeps_global_batch = draw.random() < 0.5
        self.claims_ahead = draw.random() < 0.5
        self.depth, self.crosses_epochs = draw.choice([0, 1, 3]), draw.random() < 0.5
        self.reads_length_early = draw.random() < 0.5
        stops = [draw.choice([1, 2, draw.uniform(0.4, 2.8)]) for _ in range(2)]
        launches = sorted(draw.choices(range(LAUNCHES), k=3))
        self.jobs = list(zip(launches, [*sorted(stops), None], strict=True))

    def batch_size(self):
        workers = max(1, SIZE - (self.algorithm in ("asgd", "ssgd")))
        return GLOBAL_BATCH // workers if self.keeps_global_batch else RANK_BATCH

    def batches(self, sampler):
        loader = DataLoader(self.data, batch_sampler=sampler)

        def stream(epoch_batches):
            for epoch in range(sampler.epoch, EPOCHS):
                sampler.set_epoch(epoch)
                yield from epoch_batches

        if self.crosses_epochs:
            return Prefetching(stream(loader), self.depth)
        return stream(Prefetching(loader, self.depth))


def create_sgd(model):
    return torch.optim.SGD(model.parameters(), lr=0.01)


def rates_of_one_process(case, steps):
    sgd = create_sgd(torch.nn.Linear(1, 1))
    scheduler, rates = case.create_scheduler(sgd, steps), []
    for _ in range(steps):
        rates.append(sgd.param_groups[0]["lr"])
        sgd.step()
        scheduler.step()
    return rates


def resume(case, saved):
    """Return a job's model, sampler, optimizer and scheduler."""
    model = torch.nn.Linear(1, 1)
    sampler, sgd = BalancedSampler(case.data, case.batch_size()), create_sgd(model)
    optimizer = DistributedOptimizer(
        model, sgd, case.algorithm, sampler=sampler, **case.settings
    )
    is_early = case.reads_length_early or not saved
    length = sampler.steps_per_epoch if is_early else saved["first"]
    scheduler = case.create_scheduler(sgd, EPOCHS * length)
    if saved:
        optimizer.load_state_dict(saved["optimizer"])
        scheduler.load_state_dict(saved["scheduler"])
        assert sampler.steps == math.floor(saved["epochs"] * length)
    assert sampler.steps_per_epoch == length
    return model, sampler, optimizer, scheduler


def run_job(case, stop, saved):
    """Train until `stop` epochs, or to the end, and return the run's record."""
    model, sampler, optimizer, scheduler = resume(case, saved)
    length, balancing, used = sampler.steps_per_epoch, sampler._balancing, []
    saved = saved or {"first": length, "fewest": length, "used": []}
    saved["fewest"] = min(saved["fewest"], len(sampler))
    rates = rates_of_one_process(case, EPOCHS * saved["first"])
    # A function that is created anew samples the same curve at other steps.
    is_new = case.reads_length_early and isinstance(scheduler, schedulers.LambdaLR)
    tolerance = is_new * 0.01 / (EPOCHS * saved["fewest"])
    with optimizer:
        if balancing.feed and balancing.claims_batches:
            balancing.feed.division._counter._claims_ahead = case.claims_ahead
        for indices in () if optimizer.serves else case.batches(sampler):
            expected = rates[math.floor(balancing.epochs * saved["first"])]
            assert abs(optimizer.param_groups[0]["lr"] - expected) <= tolerance
            used += indices.tolist() if balancing.feed.expected_weight() else []
            optimizer.zero_grad()
            model(indices[:, None] / 100).square().mean().backward()
            optimizer.step()
            sampler.step_scheduler(scheduler)
            if stop and sampler.steps >= stop * length:
                break
        if not optimizer.serves:
            saved["optimizer"] = optimizer.gather_state_dict()
            saved |= {"scheduler": scheduler.state_dict(), "epochs": balancing.epochs}
    saved["used"] = [*saved["used"], *chain(*gather(used))]
    assert set(gather(saved.get("epochs"))[: optimizer.workers]) == {balancing.epochs}
    # A short batch counts like a full one.
    by_samples = len(saved["used"]) / len(case.data)
    assert abs(balancing.epochs - by_samples) <= 1 / saved["fewest"]
    if stop is None:
        assert sampler.steps == EPOCHS * length
        assert Counter(saved["used"]) == dict.fromkeys(case.data.tolist(), EPOCHS)
    return gather(saved)[0]


def run_script_job(kind, is_last, saved):
    """Add checkpoints to a script of `recommend`; return the state and the samples."""
    given = Conditions(nodes=2, gpus_per_node=2, parameters="1M")
    text = loop_scripts.render(given, kind, loop_scripts.FLAT)
    names = loop_scripts.load_script(text)
    train, saved = names["train"], saved or {"samples": 0, "batch": 4 * SIZE}
    total, drawn = SCRIPT_STEPS * saved["batch"], []

    def observed(batches, optimizer):
        for batch in islice(batches, None if is_last else 2 * 3):
            done = (saved["samples"] + len(drawn) // 2 * 4 * SIZE) / total
            rate = names["LEARNING_RATE"] * (1 + math.cos(math.pi * done)) / 2
            if kind != "adpsgd":  # a sampler rounds down to whole steps
                assert optimizer.param_groups[0]["lr"] == pytest.approx(rate, abs=1e-4)
            drawn.append(len(batch))
            yield batch

    def train_with_checkpoints(model, optimizer, *others):
        *sampler, batches, steps = others
        if "optimizer" in saved:
            optimizer.load_state_dict(saved["optimizer"])
        with suppress(StopIteration):
            train(model, optimizer, *sampler, observed(batches, optimizer), steps)
        save = getattr(optimizer, "gather_state_dict", optimizer.state_dict)
        saved["optimizer"] = save()

    names["train"] = train_with_checkpoints
    loop_scripts.run_script(names, SCRIPT_STEPS)
    saved["samples"] += sum(gather(sum(drawn)))
    if is_last:  # asynchronous ranks learn of the end late
        excess = saved["samples"] - total
        assert 0 <= excess < (total if kind == "adpsgd" else 4 * SIZE)
    return gather(saved)[0]


def run_jobs(path, jobs):
    """Pass a record from job to job, and from launch to launch."""
    saved = torch.load(path, weights_only=False) if path.exists() else None
    gather(None)  # all ranks have looked for the file
    for job in jobs:
        saved = job(saved)
        if RANK == 0:
            torch.save(saved, path)


def main(folder, launch, seeds):
    torch.set_num_threads(1)
    for case in map(Case, range(seeds)):
        stops = [stop for each, stop in case.jobs if each == launch]
        try:
            jobs = [partial(run_job, case, stop) for stop in stops]
            run_jobs(folder / f"{case.seed}.pt", jobs)
        except Exception as error:
            error.add_note(f"in {vars(case)}")
            raise
        if RANK == 0 and None in stops:
            print(f"passed: {case.seed}", flush=True)
    is_last = launch == LAUNCHES - 1
    for kind in sweep(SCRIPTS):
        run_jobs(folder / f"{kind}.pt", [partial(run_script_job, kind, is_last)])
        if RANK == 0 and is_last:
            print(f"passed: {kind}", flush=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]), *map(int, sys.argv[2:]))
