"""An elastic job with scripted events: ``python -m MODULE PLAN``.

With the further argument ``torchrun``, this process stands in for the agents of all
nodes, and forks the ranks of each attempt. With a node's number, it is one rank.

The model has a weight for every sample, which falls when that sample is trained on, and
a weight `drift` whose gradient is always 1, so that it depends on no rank.
"""

import ctypes
import gc
import json
import math
import os
import re
import signal
import sys
import threading
import time
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from unittest import mock

import torch

from dsgd_bench.pytorch import (
    BalancedSampler,
    DistributedOptimizer,
    broadcast_value,
    get_world_size,
    load_checkpoint,
    save_checkpoint,
)
from dsgd_bench.pytorch.balancing import schedules
from dsgd_bench.pytorch.elastic.restarts import Restarts
from dsgd_bench.pytorch.job import world
from tests.support.processes.ports import reserved_port

SAMPLES, GLOBAL_BATCH, EPOCHS = 120, 12, 3
LR, DECAY = 0.5, 0.95
LAG_STEPS = 2


@dataclass
class Plan:
    """A job, and for each attempt its nodes and the event that ends it.

    An event is a node, a step of it, and a signal's name, ``raise``, ``block``,
    ``send`` or ``lag``. The last three are kills that find the other nodes inside MPI,
    about to receive a large message, or `LAG_STEPS` ahead in an asynchronous run.
    With the node None it happens on all.
    The `crashing` nodes do not survive the loss of another.
    """

    folder: str
    algorithm: str = "allreduce"
    settings: dict = field(default_factory=dict)
    attempts: list = field(default_factory=list)
    momentum: float = 0.0
    checkpoint_steps: list = field(default_factory=list)
    keeps: bool = True
    watches: bool = False
    is_endless: bool = False
    shares_memory: bool = False
    changes_classes: bool = False
    crashing: list = field(default_factory=list)
    second_algorithm: str | None = None


def log(plan, **record):
    with Path(plan.folder, "log").open("a") as file:
        file.write(json.dumps(record) + "\n")


def step_and_log(plan, optimizer, **record):
    """Take a step and log it, even if it blocks in MPI after its update."""
    step, end_process = optimizer.steps + 1, os._exit

    def log_and_end(status):
        is_watcher = threading.current_thread() is not threading.main_thread()
        if is_watcher and optimizer.steps == step:
            log(plan, **record, step=step)
        end_process(status)

    with mock.patch("os._exit", log_and_end):
        optimizer.step()
    log(plan, **record, step=step)


def create(plan):
    model = torch.nn.ParameterDict(
        {
            "samples": torch.zeros(SAMPLES, dtype=torch.float64),
            "drift": torch.zeros((), dtype=torch.float64),
            "start": torch.tensor(float(os.getpid()), dtype=torch.float64),
        }
    )
    limit = -(-GLOBAL_BATCH // get_world_size())  # it keeps the shares equal
    sampler = BalancedSampler(
        range(SAMPLES), global_batch_size=GLOBAL_BATCH, max_batch_size=limit
    )
    groups = [
        {"params": [model["samples"], model["start"]]},
        {"params": [model["drift"]], "momentum": plan.momentum},
    ]
    sgd = torch.optim.SGD(groups, lr=LR)
    factors = [lambda _: 1.0, lambda step: DECAY**step]
    schedules.MAX_DRIFT_STEPS = math.inf  # the tests follow each rank's own scheduler
    signals = ["SIGTERM"] * plan.watches
    optimizer = DistributedOptimizer(
        model,
        sgd,
        plan.algorithm,
        sampler=sampler,
        stop_signals=signals,
        **plan.settings,
    )
    return model, sampler, optimizer, torch.optim.lr_scheduler.LambdaLR(sgd, factors)


def send_across_a_kill(node, victim):
    """Receive a message whose data is still in the memory of its dead sender."""
    comm, message = world.connect().comm, bytearray(2**22)
    pid = comm.bcast(os.getpid(), victim)
    if node == victim:
        comm.Isend(message, 1 - victim)
        return
    with suppress(OSError):
        while Path(f"/proc/{pid}/cmdline").read_bytes():  # empty once it has died
            time.sleep(0.001)
    comm.Recv(message, victim)


def crash_instead_of_keeping():
    """Stand in for an MPI library that crashes a rank whose peer has died."""
    Restarts._rescue = lambda _: ctypes.CDLL(None).strlen(None)


def read_fault_handler():
    """Return the address of the handler of SIGSEGV."""
    action = (ctypes.c_void_p * 32)()  # a struct sigaction, which begins with it
    ctypes.CDLL(None).sigaction(signal.SIGSEGV, None, action)
    return action[0]


def happen(event, node, step):
    if not event:
        return
    victim, due, action = event
    if action == "lag" and node != victim:
        due += LAG_STEPS
    if step != due:
        return
    if action == "lag":
        broadcast_value(None)  # or the others could use up the victim's batches
    if action == "send":
        send_across_a_kill(node, victim)
    if action == "block" and node != victim:
        world.connect().comm.Recv(bytearray(8), victim)  # a blocking receive
    elif victim in (node, None):
        if action == "raise":
            raise ValueError
        os.kill(os.getpid(), getattr(signal, action, signal.SIGKILL))
    if (step, action) == (1, "SIGTERM"):
        broadcast_value(None)  # or asynchronous ranks could finish before they hear


def train(plan, node, attempt=0, event=None):
    if node in plan.crashing:
        crash_instead_of_keeping()
    if attempt == 1 and plan.second_algorithm:
        plan.algorithm = plan.second_algorithm
    model, sampler, optimizer, scheduler = create(plan)
    world.connect()  # the MPI library may install a handler
    handler = read_fault_handler()
    path, history = Path(plan.folder, "state.pt"), []
    if path.exists():
        saved = load_checkpoint(path)
        optimizer.load_state_dict(saved["optimizer"])
        scheduler.load_state_dict(saved["scheduler"])
    is_restored = plan.keeps and optimizer.keep_across_restarts(scheduler, history)
    if plan.changes_classes:
        name = f"Attempt{attempt}"
        globals()[name] = type(name, (int,), {})
        history.append(globals()[name]())
    who = {"node": node, "attempt": attempt, "size": optimizer.size}
    with optimizer:
        assert read_fault_handler() == handler  # a Java runtime depends on its own
        first, start = optimizer.steps, model["start"].item()
        log(plan, **who, first=first, start=start, restored=is_restored, past=history)
        history.append(node)
        maps = Path("/proc/self/maps").read_text()
        log(plan, files=re.findall(r"/dev/shm/\S+", maps))
        for batch in batches(plan, sampler):
            optimizer.zero_grad()
            (model["samples"][batch].mean() + model["drift"]).backward()
            time.sleep(0.002)
            step_and_log(plan, optimizer, **who, batch=batch)
            scheduler.step()
            is_stopping = plan.watches and optimizer.should_stop
            if is_stopping or optimizer.steps in plan.checkpoint_steps:
                state = optimizer.gather_state_dict()
                saved = {"optimizer": state, "scheduler": scheduler.state_dict()}
                save_checkpoint(state and saved, path)
            if is_stopping:
                break
            happen(event, node, optimizer.steps - first)
    weights = {name: value.tolist() for name, value in model.items()}
    log(plan, **who, last=optimizer.steps, weights=weights)


def batches(plan, sampler):
    while plan.is_endless or sampler.epoch < EPOCHS:
        epoch = sampler.epoch
        sampler.set_epoch(epoch)
        yield from sampler
        sampler.set_epoch(epoch + 1)


def set_rank_variables(rank, node, size, port, group):
    variables = {"RANK": rank, "GROUP_RANK": group, "WORLD_SIZE": size}
    variables |= {"LOCAL_RANK": node, "LOCAL_WORLD_SIZE": 1}
    variables |= {"MASTER_ADDR": "127.0.0.1", "MASTER_PORT": port}
    variables |= {"TORCHELASTIC_RUN_ID": "none", "TORCHELASTIC_MAX_RESTARTS": 9}
    os.environ.update({name: str(value) for name, value in variables.items()})


def fork_attempts(plan, run_rank, shares_memory=False):
    """Stand in for the agents, and log the exit statuses of each attempt.

    Each rank is the leader of a process group, which a signal reaches as a whole.
    """
    torch.optim.SGD([torch.zeros(1)]).step()  # it imports much of PyTorch
    gc.freeze()  # or each rank would take PyTorch apart at its end
    for attempt, (nodes, event) in enumerate(plan.attempts):
        with reserved_port() as port:
            ranks = []
            for rank, node in enumerate(nodes):
                if pid := os.fork():
                    ranks.append(pid)
                    continue
                os.setsid()
                log(plan, group=os.getpid())
                group = 0 if shares_memory else rank
                set_rank_variables(rank, node, len(nodes), port, group)
                run_rank(plan, node, attempt, event)
                sys.exit()
            statuses = [os.waitstatus_to_exitcode(os.waitpid(x, 0)[1]) for x in ranks]
        log(plan, agent=os.getpid(), statuses=statuses)


def main():
    plan = Plan(**json.loads(sys.argv[1]))
    if sys.argv[2] == "torchrun":
        fork_attempts(plan, train, plan.shares_memory)
    else:
        train(plan, int(sys.argv[2]))


if __name__ == "__main__":
    main()
