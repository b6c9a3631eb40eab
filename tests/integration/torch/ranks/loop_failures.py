"""Scripts that end their MPI job with an error; see `loop_launch`."""

import signal
import sys
import time
from functools import partial

import torch

from dsgd_bench.errors import LoopError
from dsgd_bench.pytorch import DistributedOptimizer
from tests.integration.torch.ranks.loop_cases import (
    RANK,
    Net,
    batch_loss,
    create_in_pairs,
    flat,
    gather,
    sgd_for,
    through_a_file,
    train,
)


def create(algorithm, **options):
    model = Net(RANK)
    inner = sgd_for(algorithm, model)
    return model, DistributedOptimizer(model, inner, algorithm, **options)


def uneven_pair():
    model, optimizer = create_in_pairs("adpsgd")
    with optimizer:
        train(model, optimizer, range(3 if RANK == 1 else 4))


def run_until_failure(algorithm, steps, action=lambda model, optimizer: None):
    """Train, except that rank 1 stops after `steps` to run `action`."""
    model, optimizer = create(algorithm)
    with optimizer:
        train(model, optimizer, range(steps if RANK == 1 else 10))
        if RANK == 1:
            action(model, optimizer)


def fail(*_):
    raise ValueError("bad sample")


def slow_handler(algorithm, **options):
    """Rank 1 fails while rank 0 waits for it. Rank 0 then takes its time to save."""
    model, optimizer = create(algorithm, **options)
    try:
        with optimizer:
            train(model, optimizer, range(3 if RANK == 1 else 20))
            if RANK == 1:
                fail()
    except LoopError:
        time.sleep(1)
        saved = through_a_file(optimizer.state_dict())["model"]
        assert torch.equal(saved["last.bias"], model.last.bias)
        print("the handler has saved the model", file=sys.stderr)


def interrupted_after_start():
    """Only rank 1 is interrupted, and both save in handlers with the block open."""
    model, optimizer = create("diloco", every=2)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    optimizer.start()
    try:
        train(model, optimizer, range(3 if RANK == 1 else 20))
        signal.raise_signal(signal.SIGINT)
    except (KeyboardInterrupt, LoopError):
        before = flat(model)
        state = optimizer.state_dict()
        assert state["steps"] == 3
        assert (flat(model) == before).all()
        if all(gather(True)):
            print("both handlers have saved", file=sys.stderr)


def without_arrays():
    model, optimizer = create("diloco", every=2)
    with optimizer:
        train(model, optimizer, range(3))
    optimizer.load_state_dict(optimizer.state_dict() | {"arrays": {}})
    optimizer.start()


def resumed_on_one_rank():
    model, optimizer = create("adpsgd")
    with optimizer:
        train(model, optimizer, range(3))
    state, (_, optimizer) = optimizer.state_dict(), create("adpsgd")
    if RANK == 0:
        optimizer.load_state_dict(state)
    optimizer.start()


def never_stepped():
    model, optimizer = create("adpsgd")
    with optimizer:
        batch_loss(model, 0).backward()
        optimizer.zero_grad()


def never_finished():
    model, optimizer = create("sgp")
    train(model, optimizer.start(), range(2))


def missed_hook():
    model, optimizer = create("eamsgd")
    with optimizer:
        model.forward(torch.ones(8, 6, dtype=torch.float64)).sum().backward()
        optimizer.step()


def nested(outer, inner, **options):
    blocks = create(outer, **options), create(inner, **options)
    with blocks[0][1], blocks[1][1]:
        for step in range(5 + RANK):
            for model, optimizer in blocks:
                train(model, optimizer, [step])


def written_on_a_member():
    def write(model):
        model.last.bias.data += RANK

    model, optimizer = create_in_pairs("sgp")
    with optimizer:
        write(model)
        train(model, optimizer, range(1))


FAILURES = {
    "uneven": partial(run_until_failure, "allreduce", 7),
    "uneven-pair": uneven_pair,
    "uneven-gossip": partial(run_until_failure, "dpsgd", 12),
    "exception": partial(run_until_failure, "adpsgd-waitfree", 3, fail),
    "exception-before": lambda: fail() if RANK == 1 else run_until_failure("sgp", 10),
    "exit-before": lambda: None if RANK == 1 else run_until_failure("sgp", 10),
    "exit": partial(run_until_failure, "sgp", 3, lambda *_: sys.exit(3)),
    "empty": partial(run_until_failure, "adpsgd", 0),
    "moved": partial(run_until_failure, "diloco", 10, lambda model, _: model.float()),
    "lone-save": partial(run_until_failure, "sgp", 3, lambda _, o: o.state_dict()),
    "handler": partial(slow_handler, "localsgd"),
    "handler-thread": partial(slow_handler, "dpsgd", transport="mpi"),
    "handler-after-start": interrupted_after_start,
    "without-arrays": without_arrays,
    "resumed-on-one-rank": resumed_on_one_rank,
    "never-stepped": never_stepped,
    "never-finished": never_finished,
    "missed-hook": missed_hook,
    "nested": partial(nested, "allreduce", "allreduce"),
    "nested-asynchronous": partial(nested, "allreduce", "adpsgd"),
    "nested-pair": partial(nested, "sgp", "sgp", ranks_per_worker=2),
    "written-on-a-member": written_on_a_member,
}
