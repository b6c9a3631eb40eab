"""Properties of `DistributedOptimizer` under every algorithm; see `loop_launch`."""

import copy
import os
import random

import numpy as np
import torch

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.errors import LoopError
from dsgd_bench.pytorch import DistributedOptimizer
from tests.integration.torch.ranks.loop_cases import (
    RANK,
    SETTINGS,
    SIZE,
    SUPPORTED,
    Net,
    assert_equal_on_all_ranks,
    batch_loss,
    flat,
    sgd_for,
    through_a_file,
    train,
)
from tests.support.sweeps import sweep

SEED = int(os.environ.get("DSGD_BENCH_TEST_SEED", "0"))

READ_ONLY = ("save_model_first", "save_optimizer_first", "keep", "copy", "evaluate")
READ_ONLY += ("evaluate_with_gradients", "leave")

WITHOUT_OWN_MODEL = {"ssgd", "ssgd-backup", "ssp", "asgd", "asgd-adaptive", "dcasgd"}
WITHOUT_OWN_MODEL |= {"ringmaster", "ringleader", "odsgd", "dasgd", "adpsgd-waitfree"}
WITHOUT_OWN_MODEL |= {"adpsgd-bipartite", "odsgd-colocated"}
"""The algorithms that reject a write to a parameter."""


def values_of(model):
    return {name: tensor.clone() for name, tensor in model.state_dict().items()}


def assert_same(first, second):
    torch.testing.assert_close(dict(first), dict(second), rtol=0, atol=0)


def memory_of(model):
    return [
        (p.data_ptr(), p.stride(), p.untyped_storage().nbytes())
        for p in model.parameters()
    ]


class Script:
    """A training script whose statements are the methods that `run` names."""

    def __init__(self, algorithm):
        self.algorithm, self.model = algorithm, Net(RANK)
        if random.Random(f"{SEED} {algorithm}").random() < 0.5:
            self.model.first.weight.data = self.model.first.weight.data.t()
        self.memory, self.kept = memory_of(self.model), []
        self.optimizer = self.create_optimizer()

    def create_optimizer(self):
        name, facts = self.algorithm, ALGORITHMS[self.algorithm]
        if not facts.end_together:  # the order of small linear steps hardly matters
            inner = torch.optim.SGD(self.model.parameters(), lr=1e-4)
        elif facts.optimizers == "any":
            inner = torch.optim.AdamW(self.model.parameters(), lr=0.01, fused=True)
        else:
            inner = sgd_for(name, self.model)
        settings = SETTINGS.get(name, facts.checked_with)
        return DistributedOptimizer(
            self.model, inner, name, steps_per_epoch=6, **settings
        )

    def run(self, actions):
        self.optimizer.start()
        self.initial = flat(self.model)
        for action in actions:
            if action == "leave" or not self.optimizer.serves:
                before = values_of(self.model)
                getattr(self, action)()
                if action in READ_ONLY and not self.optimizer.serves:
                    assert_same(self.model.state_dict(), before)
            assert memory_of(self.model) == self.memory
        self.optimizer.finish()
        assert_equal_on_all_ranks(flat(self.model))
        for kept in self.kept:  # as in plain PyTorch, these follow the parameters
            assert_same(kept, self.model.state_dict())
        return flat(self.model)

    def step(self):
        train(self.model, self.optimizer, [self.optimizer.steps])

    def save(self, keys):
        owners = {"model": self.model, "optimizer": self.optimizer}
        expected = values_of(self.model)
        self.file = through_a_file({key: owners[key].state_dict() for key in keys})
        assert_same(self.file["model"], expected)
        own = self.file["optimizer"]["model"]
        assert_same(own, {name: expected[name] for name in own})

    def save_model_first(self):
        self.save(["model", "optimizer"])

    def save_optimizer_first(self):
        self.save(["optimizer", "model"])

    def load(self):
        self.optimizer.load_state_dict(self.file["optimizer"])
        assert_same(self.model.state_dict(), self.file["model"])
        self.model.load_state_dict(self.file["model"])

    def keep(self):
        self.kept.append(self.model.state_dict())

    def copy(self):
        twin = copy.deepcopy(self.model)
        assert_same(twin.state_dict(), self.model.state_dict())
        assert not twin._forward_pre_hooks
        batch_loss(twin, 0).backward()

    def evaluate(self):
        with torch.inference_mode(), self.optimizer.averaged():
            batch_loss(self.model, 0)

    def evaluate_with_gradients(self):
        if not ALGORITHMS[self.algorithm].elastic:  # there it shows the next point
            batch_loss(self.model, 0)

    def write(self):
        if self.algorithm not in WITHOUT_OWN_MODEL:
            self.model.last.bias.data.add_(1e-3)

    def leave(self):
        """Resume in a new block, from the state that the last one ended with."""
        self.optimizer.finish()
        state = through_a_file(self.optimizer.state_dict())
        self.optimizer = self.create_optimizer()
        self.optimizer.load_state_dict(state)
        self.optimizer.start()


def random_actions(generator):
    """Return a sequence with every action, and its equivalent of steps and writes."""
    middle = [*READ_ONLY, "write", "write", *["step"] * 7]
    generator.shuffle(middle)
    first_save = min(i for i, action in enumerate(middle) if action.startswith("save"))
    middle.insert(generator.randint(first_save + 1, len(middle)), "load")
    actions = ["step", *middle, "step"]
    essential, saved = [], []
    for action in actions:
        if action.startswith("save"):
            saved = essential.copy()
        elif action == "load":
            essential = saved.copy()
        elif action not in READ_ONLY:
            essential.append(action)
    return actions, essential


def read_only_actions_change_nothing():
    for name in sweep(SUPPORTED, 1):
        facts = ALGORITHMS[name]
        actions, essential = random_actions(random.Random(f"{SEED} {SIZE} {name}"))
        try:
            script = Script(name)
            actual, expected = script.run(actions), Script(name).run(essential)
            error = np.linalg.norm(actual - expected)
            movement = np.linalg.norm(expected - script.initial)
            has_one_worker = script.optimizer.workers == 1
            if facts.end_together or has_one_worker:
                assert error == 0.0
            elif "mean-preserving" in facts.traits and name != "ringmaster":
                assert error < 0.05 * movement
            else:  # the schedule decides how much each gradient counts
                assert np.isfinite(error)
        except BaseException as failure:
            failure.add_note(f"{name} with seed {SEED}: {actions}")
            raise


def writes_take_effect_or_are_rejected():
    """All ranks add 1 to a parameter without a gradient, so nothing else moves it."""
    for index, name in enumerate(SUPPORTED):
        facts, model = ALGORITHMS[name], Net(RANK)
        bias, options = model.unused.bias, {"steps_per_epoch": 6, **facts.checked_with}
        torch.nn.init.zeros_(bias)
        inner = torch.optim.SGD(model.parameters(), lr=1e-3)
        with DistributedOptimizer(model, inner, name, **options) as optimizer:
            if not optimizer.serves:
                train(model, optimizer, range(2))
                before = bias.detach().clone()
                if is_late := index % 2:
                    batch_loss(model, 2).backward()
                bias.data += 1.0
                if not is_late:
                    batch_loss(model, 2).backward()
                try:
                    optimizer.step()
                except LoopError as error:
                    assert "parameter unused.bias was written to" in str(error)  # noqa: PT017
                    bias.data.copy_(before)
                    assert name in WITHOUT_OWN_MODEL
                else:
                    assert name not in WITHOUT_OWN_MODEL
                    assert (bias > 0.99 / SIZE).all(), name  # a weight is at most SIZE
                train(model, optimizer, range(3, 6))
        is_conserved = facts.end_together or "mean-preserving" in facts.traits
        if is_conserved and name not in {*WITHOUT_OWN_MODEL, "powersgd"}:
            np.testing.assert_allclose(bias.detach(), 1.0, atol=0.02, err_msg=name)


def weights_loaded_last_are_the_result():
    best = Net(99)
    for name in sweep(SUPPORTED):
        model = Net(RANK)
        options = {"steps_per_epoch": 6}
        with DistributedOptimizer(model, sgd_for(name, model), name, **options) as each:
            train(model, each, range(3))
            model.load_state_dict(best.state_dict())
        np.testing.assert_allclose(
            flat(model), flat(best), rtol=0, atol=0, err_msg=name
        )
