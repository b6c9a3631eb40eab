"""Checks of the overlap with the backward pass; see `loop_launch`.

Each loop runs with and without overlap, and must give the same model. On two ranks a
sum has only one order, so there the models are equal bit for bit.
"""

import copy
from functools import partial

import numpy as np
import pytest
import torch
from torch.utils.checkpoint import checkpoint

from dsgd_bench.errors import ConfigError
from dsgd_bench.pytorch import DistributedOptimizer, average_metric
from tests.integration.torch.ranks.loop_cases import (
    RANK,
    SIZE,
    Net,
    batch_loss,
    flat,
    sgd_for,
    train,
)

STEPS = 6


def plain(model, optimizer, step):
    batch_loss(model, step).backward()


def accumulated(model, optimizer, step):
    for part in range(2 + RANK):
        batch_loss(model, 9 * step + part).backward()


def in_another_order(model, optimizer, step):
    parameters = [p for p in model.parameters() if p.requires_grad]
    for parameter in parameters[:: -1 if RANK else 1]:
        (parameter + RANK + step).square().mean().backward()


def checkpointed(model, optimizer, step):
    h = torch.full((2, 6), 0.1 * (RANK + step), dtype=torch.float64, requires_grad=True)
    for is_reentrant in (True, False, True):
        h = checkpoint(model.branch, h, use_reentrant=is_reentrant)
    model.last(h).square().mean().backward()


def with_a_metric(model, optimizer, step):
    plain(model, optimizer, step)
    average_metric(step)


def irregular(model, optimizer, step):
    for part in range(1 + (step == 3 and RANK == SIZE - 1)):
        batch_loss(model, 9 * step + part, branch=step + RANK > 4).backward()


def clipped(model, optimizer, step):
    plain(model, optimizer, step)
    model.last.weight.grad.clamp_(-0.01, 0.01)


def edited_through_data(model, optimizer, step):
    plain(model, optimizer, step)
    if step % 2 and RANK == SIZE - 1:
        model.last.weight.grad.data[0, 3] += 1


def dropped_and_added(model, optimizer, step):
    plain(model, optimizer, step)
    if step == 2:
        model.last.bias.grad = None
    if step == 4:
        model.unused.bias.grad = torch.ones_like(model.unused.bias)


def discarded(model, optimizer, step):
    if step == 2 and RANK == 0:
        plain(model, optimizer, 99)
        optimizer.zero_grad()
    plain(model, optimizer, step)


def paused(model, optimizer, step):
    if RANK == 0 or step == 4:
        plain(model, optimizer, step)
    if step == 2:
        with optimizer.averaged():
            plain(model, optimizer, 99)
    if step == 4:
        optimizer.state_dict()
    if RANK:
        plain(model, optimizer, step)


def overflowing(model, optimizer, step):
    scaler = torch.amp.GradScaler("cpu", init_scale=4.0)
    factor = torch.inf if step == 2 and RANK == 0 else 1.0
    scaler.scale(batch_loss(model, step) * factor).backward()
    scaler.step(optimizer)
    return True


PREDICTABLE = (plain, accumulated, in_another_order, checkpointed, with_a_metric)
SURPRISING = (irregular, clipped, edited_through_data, dropped_and_added, discarded)


def run_loop(habit, algorithm, **options):
    """Return the final model, and the steps that were overlapped and repeated."""
    model = Net(0)
    inner = sgd_for(algorithm, model, lr=0.01)
    with DistributedOptimizer(model, inner, algorithm, **options) as optimizer:
        for step in range(STEPS):
            optimizer.zero_grad()
            if not habit(model, optimizer, step):
                optimizer.step()
        if RANK == 0:  # starts an average that no step will use
            plain(model, optimizer, 99)
        overlap = getattr(optimizer._run, "overlap", None)
    assert not any(p._post_accumulate_grad_hooks for p in model.parameters())
    return flat(model), overlap and (overlap.overlapped_steps, overlap.repeated_steps)


def compare(habits, algorithm, **options):
    for habit in habits:
        run = partial(run_loop, habit, algorithm, **options)
        expected, no_counts = run(overlap_backward=False)
        actual, counts = run(overlap_backward=True)
        message = f"{habit.__name__} under {algorithm} with {options}"
        np.testing.assert_allclose(
            actual, expected, 0, 1e-14 * (SIZE > 2), True, message
        )
        assert no_counts is None
        if counts and habit in PREDICTABLE:
            assert counts[1] == 0, message
            if "ranks_per_worker" not in options:  # a member may be late
                assert counts[0] == STEPS - 1, message
        if counts and habit in SURPRISING and "ranks_per_worker" not in options:
            assert counts[1] > 0, message


def overlap_changes_no_result():
    habits = (*PREDICTABLE, *SURPRISING, paused, overflowing)
    compare(habits, "allreduce")
    some = (plain, edited_through_data, paused)
    compare(some, "allreduce-bucketed", bucket_bytes=64)
    compare(some, "allreduce-compressed", codec="bfloat16")
    compare(some[1:], "allreduce-compressed", codec="stride", density=0.3, buckets=3)
    compare(some if SIZE == 2 else (), "powersgd", r=1)  # QR amplifies rounding


def overlap_within_a_worker_changes_no_result():
    habits = (accumulated, irregular, edited_through_data, discarded, paused)
    compare((*habits, overflowing), "allreduce", ranks_per_worker=2)
    compare(habits, "localsgd", every=2, ranks_per_worker=2)


def states_resume_with_or_without_overlap():
    def run(overlaps, state=None):
        model = Net(0)
        optimizer = DistributedOptimizer(
            model,
            sgd_for("allreduce", model),
            "allreduce-compressed",
            overlap_backward=overlaps,
        )
        if state:
            optimizer.load_state_dict(state)
        with optimizer:
            train(model, optimizer, range(optimizer.steps, 3))
            state = copy.deepcopy(optimizer.state_dict())
            train(model, optimizer, range(3, STEPS))
        return flat(model), state

    for overlaps in (False, True):
        expected, state = run(overlaps)
        np.testing.assert_array_equal(run(not overlaps, state)[0], expected)


def impossible_overlap_is_rejected():
    model = Net(0)
    wrap = partial(DistributedOptimizer, model, sgd_for("allreduce", model))
    with pytest.raises(ConfigError, match="sgp does not average the gradient in buck"):
        wrap("sgp", overlap_backward=True)
    with pytest.raises(ConfigError, match="the codec sign gives other results"):
        wrap("allreduce-compressed", codec="sign", overlap_backward=True)
    with pytest.raises(ConfigError, match="overlap_backward"):
        wrap(overlap_backward="yes")
