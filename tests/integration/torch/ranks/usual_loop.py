"""The usual loop under interruptions: ``python -m MODULE PLAN ...``.

The loop trains, validates, saves, and steps its scheduler. With the further argument
``torchrun``, this process stands in for the agents, as in `elastic_job`. With a run's
index, it is one script of a sweep.
"""

import json
import multiprocessing
import os
import shlex
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path
from unittest import mock

import torch

from dsgd_bench import pytorch as db
from dsgd_bench.pytorch.job import child_signals
from tests.integration.torch.ranks.elastic_job import (
    crash_instead_of_keeping,
    fork_attempts,
    log,
    step_and_log,
)

SAMPLES, GLOBAL_BATCH, EPOCHS = 24, 6, 4
LR, GAMMA = 0.5, 0.5
TRAINING_PHASES = ("fetch", "train", "lead")
"""Before an epoch's first step, after it, and after it while the other ranks wait."""
LEAD_SECONDS = 2


@dataclass
class Plan:
    """A job, and for each attempt its nodes and the event that ends it.

    An event is a node or None for all, a run's index, an epoch, a phase and a signal's
    name. `rates` has the learning rate of each run that the ranks train in turn: in one
    script, or with `is_wrapped` in one script each.
    """

    folder: str
    attempts: list
    algorithm: str = "allreduce"
    start_method: str | None = None
    rates: list = field(default_factory=lambda: [LR])
    is_wrapped: bool = False
    saves: bool = True
    steps_first: bool = False
    is_shielded: bool = True
    keeps_scheduler: bool = True
    survivors_crash: bool = False


def interrupt(node, event, reached):
    victim, _, _, phase, name = event
    if phase == "lead" and "fetch" in reached and victim != node:
        time.sleep(LEAD_SECONDS)
    if phase not in reached:
        return
    if phase not in TRAINING_PHASES:
        db.broadcast_value(None)  # so that all ranks are in this phase
    if victim in (node, None):
        os.system(f"kill -s {name[3:]} 0")  # loaders obey a signal from their rank
    if phase not in TRAINING_PHASES:
        db.broadcast_value(None)


def train(plan, run, node, attempt, event):
    def reach(*phases, step=0):
        if event and event[1:3] == [run, epoch] and not step:
            interrupt(node, event, phases)

    model = torch.nn.ParameterDict({"x": torch.zeros(SAMPLES, dtype=torch.float64)})
    sgd = torch.optim.SGD(model.parameters(), lr=plan.rates[run])
    limit = -(-GLOBAL_BATCH // db.get_world_size())  # it keeps the shares equal
    sampler = db.BalancedSampler(
        range(SAMPLES), global_batch_size=GLOBAL_BATCH, max_batch_size=limit, seed=7
    )
    loader = torch.utils.data.DataLoader(
        range(SAMPLES),
        batch_sampler=sampler,
        num_workers=int(bool(plan.start_method)),
        multiprocessing_context=plan.start_method,
        persistent_workers=plan.start_method == "spawn",  # each start imports PyTorch
    )
    optimizer = db.DistributedOptimizer(model, sgd, plan.algorithm, sampler=sampler)
    scheduler = torch.optim.lr_scheduler.ExponentialLR(sgd, GAMMA)
    if (path := Path(plan.folder, f"state-{run}.pt")).exists():
        saved = db.load_checkpoint(path)
        optimizer.load_state_dict(saved["optimizer"])
        scheduler.load_state_dict(saved["scheduler"])
    optimizer.keep_across_restarts(*[scheduler] * plan.keeps_scheduler)
    who = {"run": run, "node": node, "attempt": attempt}
    with optimizer:
        log(plan, **who, first=optimizer.steps)
        for epoch in range(sampler.epoch, EPOCHS):
            sampler.set_epoch(epoch)
            if plan.steps_first and epoch:
                scheduler.step()
            for number, batch in enumerate(loader):
                reach("fetch", step=number)
                optimizer.zero_grad()
                model["x"][batch].mean().backward()
                when = {"epoch": epoch, "rate": sgd.param_groups[0]["lr"]}
                step_and_log(plan, optimizer, **who, **when, batch=batch.tolist())
                reach("train", "lead", step=number)
            with optimizer.averaged():
                reach("validate")
            if plan.saves:
                state = optimizer.gather_state_dict()
                saved = {"optimizer": state, "scheduler": scheduler.state_dict()}
                with mock.patch("os.fsync", side_effect=lambda _: reach("write")):
                    db.save_checkpoint(state and saved, path)
                reach("save")
            if not plan.steps_first:
                scheduler.step()
            reach("schedule")
    log(plan, **who, weights=model["x"].tolist())


def run_rank(plan, node, attempt, event):
    multiprocessing.set_forkserver_preload(["torch"])
    if not plan.is_shielded:
        child_signals.shield_spawned_children = lambda _: None
    if plan.survivors_crash:
        crash_instead_of_keeping()
    if plan.is_wrapped:
        os.environ["RANK_ARGUMENTS"] = json.dumps([node, attempt, event])
        script = shlex.join([sys.executable, "-m", __spec__.name, sys.argv[1]])
        sweep = " && ".join(f"{script} {run}" for run in range(len(plan.rates)))
        os.execlp("sh", "sh", "-c", f"{sweep}; exit")
    for run in range(len(plan.rates)):
        train(plan, run, node, attempt, event)


def main():
    plan = Plan(**json.loads(sys.argv[1]))
    if sys.argv[2] == "torchrun":
        fork_attempts(plan, run_rank)
    else:
        train(plan, int(sys.argv[2]), *json.loads(os.environ["RANK_ARGUMENTS"]))


if __name__ == "__main__":
    main()
