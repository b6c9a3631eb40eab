"""Checks that mistakes in a script are reported, and that right scripts are not."""

import os
import sys
import tempfile
import time
from collections import namedtuple
from contextlib import chdir, contextmanager
from functools import partial
from itertools import combinations, islice, product
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from torch.nn.functional import cross_entropy, mse_loss
from torch.nn.utils import clip_grad_norm_, clip_grad_value_, get_total_norm

from dsgd_bench.errors import ConfigError, LoopError
from dsgd_bench.pytorch import (
    BalancedSampler,
    DistributedOptimizer,
    average_metric,
    broadcast_value,
    init_process_group,
    load_checkpoint,
    save_checkpoint,
)
from dsgd_bench.pytorch.checkpoints import files
from dsgd_bench.pytorch.checks.first_steps import is_summed
from dsgd_bench.pytorch.job import deadlock, values
from dsgd_bench.pytorch.job.calls import Call
from dsgd_bench.pytorch.runs import meeting
from tests.integration.torch.ranks import rank_checks
from tests.integration.torch.ranks.loop_cases import (
    RANK,
    SIZE,
    SUPPORTED,
    Net,
    batch_loss,
    gather,
    sgd_for,
    train,
)
from tests.integration.torch.ranks.loop_habits import warnings_of_any_rank
from tests.support.sweeps import sweep

FAMILIES = ("allreduce", "diloco", "sgp", "adpsgd", "dasgd", "osgp", "swift")
FAMILIES += ("ssgd", "asgd", "ssp")
"""An algorithm for each way in which ranks reach a pause."""


def create(algorithm, **options):
    model = Net(RANK)
    inner = sgd_for(algorithm, model, 1e-3)
    return model, DistributedOptimizer(model, inner, algorithm, **options)


def enter_averaged(optimizer):
    with optimizer.averaged():
        pass


# --- calls that do not match


def pauses_of(optimizer):
    state = optimizer.state_dict()
    return {
        Call.AVERAGE: partial(enter_averaged, optimizer),
        Call.EXCHANGE: partial(average_metric, 1.0),
        Call.SAVE: optimizer.state_dict,
        Call.GATHER: optimizer.gather_state_dict,
        Call.LOAD: partial(optimizer.load_state_dict, state),
    }


def different_calls_are_rejected():
    """The error would end the job, so it is recorded, and all ranks go on."""
    errors, match = [], meeting.Meeting.match

    def record(self, votes):
        try:
            return match(self, votes)
        except LoopError as error:
            errors.append(str(error))
            return votes

    for name in sweep(FAMILIES):
        model, optimizer = create(name)
        with mock.patch.object(meeting.Meeting, "match", record), optimizer:
            train(model, optimizer, range(2))
            calls = pauses_of(optimizer)
            if optimizer.serves or optimizer.workers == 1:
                continue
            for first, second in combinations(calls, 2):
                errors.clear()
                calls[second if RANK else first]()
                assert f"rank 0 {first}, but rank 1 {second}" in errors[0], name


def a_server_waits_for_its_own_call():
    """It skips the loop, and so reaches its call while the workers still evaluate."""
    for name in ("ssgd", "asgd"):
        model, optimizer = create(name)
        with optimizer:
            for step in () if optimizer.serves else range(3):
                train(model, optimizer, [step])
                enter_averaged(optimizer)
                assert average_metric(1.0) == 1.0
            state = optimizer.gather_state_dict()
        assert (state is None) == (RANK > 0)
        assert RANK or state["ranks"][0]["steps"] == 3


def metrics_of_different_lines_are_rejected():
    def validate():
        return average_metric({"loss": 100.0})

    def log():
        return average_metric({"loss": 1.0})

    def stop():
        return broadcast_value(False)

    def seed():
        return broadcast_value(7)

    model, optimizer = create("adpsgd")
    with optimizer:
        train(model, optimizer, range(1))
        for usual, extra in ((log, validate), (stop, seed)):
            for has_history in (True, False):
                values._call_sites.cache_clear()
                if has_history:
                    usual()
                else:  # these may be branches, until rank 0 reaches the other one too
                    (usual if RANK else extra)()
                last = extra if has_history and not RANK else usual
                with pytest.raises(LoopError, match=r"rank 0 .*:\d+, but rank 1 met"):
                    last()
    values._call_sites.cache_clear()


def branches_of_one_exchange_are_accepted():
    with warnings_of_any_rank() as printed:
        for root in range(SIZE):
            if root == RANK:
                assert broadcast_value(RANK, root) == root
                assert average_metric(5.0) == 5.0
            else:
                assert broadcast_value(None, root) == root
                assert average_metric(0.0, weight=0) == 5.0
    assert not printed
    with warnings_of_any_rank() as printed:
        for _ in range(2):
            if RANK:
                assert average_metric(1.0) == 1.0
            else:
                assert average_metric(torch.ones(())) == 1.0
    (warning,) = printed
    assert "averages the values of loop_mistakes.py:" in warning


def metrics_that_meet_in_a_helper_are_reported():
    def reduce(value):
        return average_metric(value)

    with warnings_of_any_rank() as printed:
        reduce(1.0)
    assert not printed
    with warnings_of_any_rank() as printed:
        if RANK == 0:
            reduce(100.0)
        else:
            reduce(1.0)
    (warning,) = printed
    assert "averages the values of loop_mistakes.py:" in warning


@contextmanager
def gloo_group():
    os.environ["GLOO_SOCKET_IFNAME"] = "lo" if sys.platform == "linux" else "lo0"
    init_process_group("gloo")
    with mock.patch.object(deadlock, "INTERVAL_SECONDS", 0.01):
        yield
    dist.destroy_process_group()


def slow_ranks_with_more_messages_are_not_a_deadlock():
    """Gloo counts the messages of ranks 1 and 2 like collectives."""
    model, optimizer = create("adpsgd")
    with gloo_group(), optimizer:
        train(model, optimizer, range(2))
        time.sleep(0.2 * (RANK == 2))
        if RANK in (1, 2):
            (dist.recv if RANK == 1 else dist.send)(torch.ones(1), 3 - RANK)
        enter_averaged(optimizer)
        time.sleep(0.2 * (RANK == 0))
        dist.barrier()
        time.sleep(0.2 * (RANK == 1))
        enter_averaged(optimizer)


def save_on_one_rank_before_a_barrier():
    model, optimizer = create("allreduce")
    with gloo_group(), optimizer:
        train(model, optimizer, range(2))
        if RANK == 0:
            optimizer.state_dict()
        dist.barrier()


def reduce_in_each_of_unequally_many_steps():
    model, optimizer = create("adpsgd")
    with gloo_group(), optimizer:
        for step in range(3 if RANK else 2):
            train(model, optimizer, [step])
            dist.all_reduce(torch.ones(1))


def a_call_on_one_rank_is_reported():
    for name, is_lone in (("adpsgd", True), ("dasgd", True), ("adpsgd", False)):
        model, optimizer = create(name)
        with warnings_of_any_rank() as printed, optimizer:
            train(model, optimizer, range(2))
            if not is_lone:
                optimizer.state_dict()
            if RANK == 0:
                optimizer.state_dict()
            train(model, optimizer, range(2, 4))
        assert sum("only rank 0 called state_dict()" in x for x in printed) == is_lone


def evaluate_on_one_rank():
    model, optimizer = create("adpsgd")
    with optimizer:
        train(model, optimizer, range(2))
        if RANK == 0:
            enter_averaged(optimizer)
        average_metric(1.0)


# --- identical data, summed losses and clipping


def warnings_of(algorithm, loss_of, *, balanced=False, steps=3, **options):
    """Return the warnings of a few steps with the loss ``loss_of(model, step)``."""
    sampler = BalancedSampler(range(64 * SIZE), 4) if balanced else None
    model, optimizer = create(algorithm, sampler=sampler, **options)
    with warnings_of_any_rank() as printed, optimizer:
        batches = sampler if balanced else range(steps)
        for step, _ in enumerate(() if optimizer.serves else islice(batches, steps)):
            optimizer.zero_grad()
            loss_of(model, step).backward()
            optimizer.step()
    assert torch.autograd.backward.__module__ == "torch.autograd"
    return " ".join(printed)


def identical_data_is_reported():
    def same(model, step):
        return batch_loss(model, step, rank=0)

    for name in sweep(SUPPORTED, 2):
        printed = warnings_of(name, same, steps=2, steps_per_epoch=2)
        assert "ranks 0 and 1 have the same" in printed, name
    for name in ("allreduce", "adpsgd"):
        assert "identical data" in warnings_of(name, same, balanced=True)
        assert "identical data" in warnings_of(name, same, ranks_per_worker=SIZE)
        late = warnings_of(name, lambda model, step: step * same(model, step))
        assert "identical data" in late
        rounded = warnings_of(name, lambda m, k: (1 + 1e-7 * RANK) * same(m, k))
        assert "identical data" in rounded
        some = warnings_of(name, lambda m, k: batch_loss(m, k, rank=min(RANK, 1)))
        assert "ranks 1 and 2 have the same" in some


def equal_gradients_without_data_raise_no_alarm():
    for name in ("allreduce", "diloco", "adpsgd", "asgd"):
        for loss_of in (
            batch_loss,
            lambda model, step: 0 * batch_loss(model, step),
            lambda model, step: step * batch_loss(model, step),
            lambda model, _: model.last.weight.sum(),
            lambda model, _: model.last.weight[0, RANK] + 2 * model.last.bias.sum(),
        ):
            assert not warnings_of(name, loss_of), name
    assert not warnings_of("allreduce", lambda m, k: batch_loss(m, k, rank=k * RANK))
    assert not warnings_of("allreduce", lambda m, k: batch_loss(m, k) * torch.nan)


def a_summed_loss_is_reported():
    def summed(model, step):
        x = torch.randn(4, 6, generator=torch.Generator().manual_seed(RANK + 9 * step))
        return mse_loss(model(x.double()), x[:, :1].double(), reduction="sum")

    for name, edits in product(("allreduce", "diloco"), (False, True)):
        sampler = BalancedSampler(range(64 * SIZE), 4)
        model, optimizer = create(name, sampler=sampler)
        with warnings_of_any_rank() as printed, optimizer:
            for _ in islice(sampler, 1):
                summed(model, 0).backward()
                if edits:
                    model.last.weight.grad /= 4
                with pytest.raises(LoopError, match="loss is a sum"):
                    optimizer.step()
                optimizer.step()
        assert not printed
    assert not warnings_of("allreduce", batch_loss, balanced=True)
    assert not warnings_of("allreduce", summed)  # as under DDP
    assert not warnings_of("adpsgd", summed, balanced=True)  # all batches are equal

    weight = torch.ones(3, requires_grad=True)
    y, labels = torch.rand(4, 3) * weight, torch.arange(4) % 3
    losses = cross_entropy(y, labels, reduction="none")
    total, penalty = cross_entropy(y, labels, reduction="sum"), weight.square().sum()
    for loss in (total, losses.sum(), (y - 1).square().sum(), total - 0.5 * y.sum()):
        assert is_summed(loss)
    for loss in (
        total / 4,
        total * 0.25,
        (losses / 4).sum(),
        (losses * torch.full((4,), 0.25)).sum(),
        losses.mean() + penalty,
        0.5 * losses.mean() + penalty,
        cross_entropy(y, labels) + y.abs().sum(),
        (y.mean(0) - 1).square().sum(),
        total * 0.25 + (weight - 1).square().sum(),
        torch.ones(()),
    ):
        assert not is_summed(loss)


def clipping_before_the_average_is_reported():
    """A threshold that is not exceeded is harmless, and a norm may just be logged."""
    clippings = (
        lambda parameters: clip_grad_norm_(parameters, 1e9),
        lambda parameters: clip_grad_value_(parameters, 1e9),
    )
    harmless = (
        lambda parameters: None,
        lambda parameters: clip_grad_norm_(parameters, torch.inf),
        lambda parameters: [p.grad.div_(4) for p in parameters],
        lambda parameters: parameters[0].grad.zero_(),
        lambda parameters: get_total_norm([p.grad for p in parameters]),
    )
    for name, edit in product(("allreduce", "diloco"), clippings + harmless):
        model, optimizer = create(name)
        with warnings_of_any_rank() as printed, optimizer:
            batch_loss(model, 0).backward()
            edit([p for p in model.parameters() if p.grad is not None])
            optimizer.step()
        assert len(printed) == (edit in clippings and name == "allreduce")
        assert all("replace clip_grad_norm_" in line for line in printed)


def clipping_in_a_step_hook_acts_on_the_average():
    model, optimizer = create("allreduce")
    optimizer.optimizers[0].register_step_pre_hook(
        lambda *_: clip_grad_value_(model.parameters(), 0.01)
    )
    with optimizer:
        train(model, optimizer, range(1))
    plain = Net(0)
    inner = sgd_for("allreduce", plain, 1e-3)
    (sum(batch_loss(plain, 0, rank=r) for r in range(SIZE)) / SIZE).backward()
    clip_grad_value_(plain.parameters(), 0.01)
    inner.step()
    torch.testing.assert_close(
        model.state_dict(), plain.state_dict(), atol=1e-14, rtol=0
    )


def overlapping_blocks_leave_clipping_unobserved():
    original = torch.nn.utils.clip_grad._group_tensors_by_device_and_dtype
    optimizers = [create("allreduce")[1] for _ in range(2)]
    for optimizer in optimizers:
        optimizer.start()
    for optimizer in optimizers:
        optimizer.finish()
    assert torch.nn.utils.clip_grad._group_tensors_by_device_and_dtype is original


def clip_on_one_rank_in_a_later_step(clip):
    model, optimizer = create("allreduce")
    with optimizer:
        train(model, optimizer, range(2))
        batch_loss(model, 2).backward()
        clip(model.parameters(), 1e-3 if RANK == 1 else torch.inf)
        optimizer.step()


# --- checkpoints


def the_inner_optimizer_rejects_the_state_of_its_wrapper():
    with trained_in_a_folder() as (optimizer, _):
        states = optimizer.state_dict(), gather(optimizer.gather_state_dict())[0]
    (inner,) = create("adpsgd")[1].optimizers
    for state in states:
        with pytest.raises(ConfigError, match="load the state into the wrapper"):
            inner.load_state_dict(state)
    inner.load_state_dict(inner.state_dict())


def load_before_wrapping():
    sgd_for("adpsgd", Net(0)).load_state_dict(create("adpsgd")[1].state_dict())


Pair = namedtuple("Pair", "rank state")  # noqa: PYI024

CONTAINERS = (
    lambda state: {"optimizer": state, "rank": RANK, "best": None},
    lambda state: {"run": {"parts": [RANK, (state,)]}},
    lambda state: SimpleNamespace(rank=RANK, state=state),
    lambda state: Pair(RANK, state),
    lambda state: {"rank": RANK, **(state or {})},
    lambda state: [RANK, state and state["model"]],
)
"""Ways to save a gathered state, which all differ between the ranks."""


@contextmanager
def trained_in_a_folder():
    model, optimizer = create("adpsgd")
    with tempfile.TemporaryDirectory() as own, optimizer:
        train(model, optimizer, range(1))
        yield optimizer, Path(gather(own)[0])
        gather(None)


def in_turn(ranks, action):
    for rank in ranks:
        if rank == RANK:
            action()
        gather(None)


def only_the_gathering_rank_replaces_a_checkpoint():
    with trained_in_a_folder() as (optimizer, folder):
        for index, wrap in enumerate(CONTAINERS):
            state = wrap(optimizer.gather_state_dict())
            for order in (1, -1):
                path = folder / f"{index}{order}.pt"
                save = partial(save_checkpoint, state, path)
                in_turn(range(SIZE)[::order], save)
                saved = path.read_bytes()
                assert saved.endswith(b"rank 0")
                in_turn(range(1, SIZE), save)
                assert path.read_bytes() == saved
                assert type(load_checkpoint(path, weights_only=False)) is type(state)
        assert len(list(folder.iterdir())) == 2 * len(CONTAINERS)


def a_checkpoint_that_appears_during_a_write_is_kept():
    with trained_in_a_folder() as (optimizer, folder):
        state, path = [optimizer.gather_state_dict()], folder / "state.pt"
        sign = files.ownership.sign

        def sign_after_rank_0(file):
            gather(None)
            gather(None)
            sign(file)

        if RANK:
            with mock.patch.object(files.ownership, "sign", sign_after_rank_0):
                save_checkpoint(state, path)
        else:
            gather(None)
            save_checkpoint(state, path)
            gather(None)
        gather(None)
        assert load_checkpoint(path)[0]["model"]


def no_rank_leaves_a_stub_or_replaces_an_unsigned_checkpoint():
    with trained_in_a_folder() as (optimizer, folder):
        state = {"optimizer": optimizer.gather_state_dict(), "epoch": 3}
        with chdir(folder):  # a number in the folder's name could pass for a rank
            in_turn(range(1, SIZE), partial(save_checkpoint, state, "a.pt"))
        assert not list(folder.iterdir())
        gather(None)
        in_turn([0], partial(torch.save, state, folder / "a.pt"))
        in_turn(range(1, SIZE), partial(save_checkpoint, state, folder / "a.pt"))
        assert load_checkpoint(folder / "a.pt")["optimizer"]["model"]


def files_of_single_ranks_are_written():
    with trained_in_a_folder() as (optimizer, folder):
        for epoch in range(2):
            own, gathered = optimizer.state_dict(), optimizer.gather_state_dict()
            for name, state in {
                f"state-{RANK}": {"optimizer": gathered, "epoch": epoch},
                "own" + "x" * RANK: {"optimizer": own, "epoch": epoch},
                "seed" + "x" * RANK: {"best": None, "epoch": epoch},
            }.items():
                save_checkpoint(state, folder / name)
                assert load_checkpoint(folder / name)["epoch"] == epoch


def a_part_never_replaces_the_state_of_other_ranks():
    with trained_in_a_folder() as (optimizer, folder):
        own, path = optimizer.state_dict(), folder / "state.pt"
        in_turn([0], partial(save_checkpoint, {"optimizer": own}, path))
        if RANK:
            with pytest.raises(LoopError, match="give each rank its own path"):
                save_checkpoint({"optimizer": own}, path)
        save_checkpoint(optimizer.gather_state_dict(), path)
        gather(None)
        for part in [own] if RANK else [own, {"optimizer": None}]:
            with pytest.raises(LoopError, match="holds the state of all ranks"):
                save_checkpoint(part, path)
        assert len(load_checkpoint(path)["ranks"]) == SIZE


if __name__ == "__main__":
    failures = {
        "lone-evaluation": evaluate_on_one_rank,
        "lone-save": save_on_one_rank_before_a_barrier,
        "uneven-collectives": reduce_in_each_of_unequally_many_steps,
        "early-load": load_before_wrapping,
        "clipped-norm": partial(clip_on_one_rank_in_a_later_step, clip_grad_norm_),
        "clipped-value": partial(clip_on_one_rank_in_a_later_step, clip_grad_value_),
    }
    rank_checks.main(globals(), failures)
