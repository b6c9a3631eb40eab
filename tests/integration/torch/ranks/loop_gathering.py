"""Checks of `gather_state_dict` and of resuming from it; see `loop_launch`."""

import contextlib
import copy
import io
import tempfile
from pathlib import Path

import numpy as np
import pytest
import torch

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.errors import ConfigError
from dsgd_bench.pytorch import DistributedOptimizer
from dsgd_bench.pytorch.job import world
from tests.integration.compat import loop_states
from tests.integration.compat.released_data import OTHER_FORMATS, unpack
from tests.integration.torch.ranks.loop_cases import (
    ASYNCHRONOUS,
    RANK,
    SIZE,
    SYNCHRONOUS,
    Net,
    flat,
    gather,
    sgd_for,
    through_a_file,
    train,
)

GROUPED = [("diloco", {"every": 3, "ranks_per_worker": 2, "buffers": "local"})]
if SIZE > 2:
    GROUPED.append(("odsgd", {"warmup": 2, "ranks_per_worker": 2}))
CASES = SYNCHRONOUS + GROUPED * (SIZE % 2 == 0)
CASES += [
    (name, {"every": 2} if "every" in ALGORITHMS[name].settings else {})
    for name in ASYNCHRONOUS
]


def create(name, settings):
    model = Net(0, norm=True)
    inner = sgd_for(name, model, 0.01)
    options = {"steps_per_epoch": 12, **settings}
    return model, DistributedOptimizer(model, inner, name, **options)


def shared_file(state):
    """Return what every rank reads from the file that one rank has written."""
    (written,) = [each for each in gather(state) if each is not None]
    return through_a_file(written)


def assert_holds(model, tensors, label, atol=0.0):
    own = model.state_dict()
    for key, tensor in tensors.items():
        torch.testing.assert_close(own[key], tensor, rtol=0, atol=atol, msg=label + key)


def gathered_states_of_every_algorithm_resume():
    gathered_states_resume(ALGORITHMS)


def gathered_states_resume(names=("diloco", "odsgd", "adpsgd")):
    """The gathered model is the average, and synchronous runs resume bit for bit."""
    for name, settings in (case for case in CASES if case[0] in names):
        model, optimizer = create(name, settings)
        middle = None
        with optimizer:
            train(model, optimizer, range(5))
            if not optimizer.serves:
                middle = optimizer.gather_state_dict()
                assert (middle is not None) == (RANK == 0)
            train(model, optimizer, range(5, 7))
        last = shared_file(optimizer.gather_state_dict())
        if RANK == 0:
            assert_holds(model, last["model"], name, 1e-14)
        expected, middle = copy.deepcopy(model.state_dict()), shared_file(middle)
        for state, inside in ((middle, True), (last, False)):
            model, optimizer = create(name, settings)
            if not inside:
                optimizer.load_state_dict(state)
            with optimizer:
                if inside and not optimizer.serves:
                    optimizer.load_state_dict(state)
                train(model, optimizer, range(optimizer.steps, 7))
            assert optimizer.global_steps == 7 * optimizer.workers, name
            if name not in ASYNCHRONOUS:
                assert_holds(model, expected, name)
        resumes_on_fewer_ranks(name, settings, middle)


def with_another_worker(state):
    """Return the state of a run in which a further worker has equaled the first."""
    layout, group = state["layout"], state["layout"]["ranks_per_worker"]
    ranks = {rank + group: each for rank, each in state["ranks"].items()}
    larger = {key: layout[key] + group for key in ("size", "workers")}
    return state | {"layout": layout | larger, "ranks": {0: ranks[group], **ranks}}


def portable_arrays_survive(name, settings, larger):
    """They are the old workers' mean, or the server's, and the rounds go on."""
    layout = larger["layout"]
    has_server, group = layout["workers"] < layout["size"], layout["ranks_per_worker"]
    old = [larger["ranks"][rank] for rank in range(0, layout["size"], group)]
    old = old[-1:] if has_server else old
    model, optimizer = create(name, settings)
    optimizer.load_state_dict(larger)
    with optimizer:
        pass
    ranks = shared_file(optimizer.gather_state_dict())["ranks"]
    new = ranks[SIZE - group if has_server else 0]
    for key in old[0]["portable"]:
        mean = torch.stack([each["arrays"][key] for each in old]).double().mean(0)
        if new["arrays"][key].is_floating_point():
            torch.testing.assert_close(new["arrays"][key], mean, msg=f"{name} {key}")
    if not has_server and name not in ASYNCHRONOUS:
        assert new["algorithm_steps"] == old[0]["algorithm_steps"], name
    model, optimizer = create(name, settings)
    optimizer.load_state_dict(larger)
    with optimizer:
        train(model, optimizer, range(5, 9))
    assert np.isfinite(flat(model)).all(), name


def diloco_keeps_its_outer_momentum_on_other_ranks():
    """With the same gradient on all ranks, their number changes nothing."""

    def run(state=None, **settings):
        model = torch.nn.Linear(2, 1, bias=False).double()
        torch.nn.init.zeros_(model.weight)
        sgd = torch.optim.SGD(model.parameters(), 0.1)
        optimizer = DistributedOptimizer(model, sgd, "diloco", every=3, **settings)
        if state:
            optimizer.load_state_dict(state)
        with optimizer:
            while optimizer.steps < 12:
                optimizer.zero_grad()
                (model.weight - 1).square().sum().backward()
                optimizer.step()
                if optimizer.steps == 7:
                    saved = shared_file(optimizer.gather_state_dict())
                    state = with_another_worker(saved)
        return state, flat(model)

    for settings in ({}, {"tau": 2}, {"fragments": 2, "tau": 1}):
        state, expected = run(**settings)
        np.testing.assert_allclose(run(state, **settings)[1], expected, rtol=1e-12)
    world.warn_once.cache_clear()
    with contextlib.redirect_stderr(io.StringIO()) as printed:
        run(state)  # the arrays do not suit other settings
    assert RANK or "outer velocity" in printed.getvalue().partition("this resets")[2]


def resumes_on_fewer_ranks(name, settings, state):
    """In format 1, it equals a new run from the average and the optimizer states."""
    larger, group = with_another_worker(state), settings.get("ranks_per_worker", 1)
    portable_arrays_survive(name, settings, larger)
    ranks = {rank: dict(each) for rank, each in larger["ranks"].items()}
    for each in ranks.values():
        del each["portable"]
    larger |= {"ranks": ranks, "dsgd_format": 1}
    model, optimizer = create(name, settings)
    world.warn_once.cache_clear()
    before = 5 * (optimizer.workers + group)
    with contextlib.redirect_stderr(io.StringIO()) as printed:
        optimizer.load_state_dict(larger)
        assert optimizer.global_steps == before
        with optimizer:  # under torchrun, the warning waits for the block
            assert_holds(model, state["model"], name, 1e-14)
            assert optimizer.steps == 5 * (not optimizer.serves)
            train(model, optimizer, range(5, 9))
    assert (f"saved on {SIZE + group} ranks" in printed.getvalue()) == (RANK == 0)
    again = shared_file(optimizer.gather_state_dict())
    _, optimizer = create(name, settings)
    optimizer.load_state_dict(again)
    assert optimizer.global_steps == before + 4 * optimizer.workers
    if name in ASYNCHRONOUS or name == "postlocal":  # which counts the earlier epochs
        assert np.isfinite(flat(model)).all(), name
        return
    fresh, optimizer = create(name, settings)
    fresh.load_state_dict(state["model"], strict=False)
    source = larger["ranks"][RANK - RANK % group + group * optimizer.serves]
    optimizer.optimizers[0].load_state_dict(copy.deepcopy(source["optimizers"][0]))
    with optimizer:
        train(fresh, optimizer, range(5, 9))
    np.testing.assert_array_equal(flat(model), flat(fresh), err_msg=name)


def ranks_that_have_left_are_gathered():
    for name in ("adpsgd", "osgp", "dasgd"):
        model, optimizer = create(name, {})
        state = None
        with optimizer:
            train(model, optimizer, range(2 + RANK))
            if RANK == SIZE - 1:
                state = optimizer.gather_state_dict()
        state = shared_file(state)
        steps = [each["steps"] for each in state["ranks"].values()]
        assert steps == [2 + rank for rank in range(SIZE)]
        if name != "osgp":  # whose waiting ranks go on mixing
            assert_holds(model, state["model"], name, 1e-14)


def push_sum_averages_hold_every_gradient_once():
    """Push-sum conserves the sum of the numerators, whatever the timing."""
    for name, settings in [
        ("osgp", {}),
        ("osgp", {"graph": "star", "tau": 2}),
        ("osgp", {"graph": "star", "weights": False}),
        ("sgp", {"graph": "star"}),
    ]:
        x = torch.nn.Parameter(torch.zeros(1, dtype=torch.float64))
        model, sgd = torch.nn.ParameterDict({"x": x}), torch.optim.SGD([x], lr=1.0)
        expected = pytest.approx(-3 * (SIZE + 1) / 2, abs=1e-12)
        with DistributedOptimizer(model, sgd, name, **settings) as optimizer:
            for _ in range(3):
                x.grad = torch.full_like(x, 1.0 + RANK)
                optimizer.step()
            with optimizer.averaged():
                averaged = x.item()
            gathered = shared_file(optimizer.gather_state_dict())["model"]["x"]
        assert [averaged, gathered.item(), x.item()] == [expected] * 3, settings


def equal_replicas_are_stored_once():
    model = torch.nn.Linear(100, 100)
    with DistributedOptimizer(model, torch.optim.Adam(model.parameters())) as optimizer:
        model(torch.full((100,), 1.0 + RANK)).sum().backward()
        optimizer.step()
        torch.save(optimizer.gather_state_dict(), file := io.BytesIO())
    assert file.tell() < 3.5 * model.weight.nbytes  # the weights and two moments


def foreign_states_are_rejected():
    model, optimizer = create("diloco", {})
    with optimizer:
        train(model, optimizer, range(2))
    state = shared_file(optimizer.gather_state_dict())
    model, optimizer = create("localsgd", {})
    own = state | {"algorithm": "localsgd"}
    with optimizer:
        for bad, message in (
            (state, "algorithm diloco, but is loaded with algorithm localsgd: resume"),
            (own | {"optimizer": "Adam"}, "optimizer Adam, but is loaded with"),
            (own | {"dsgd_format": 99}, "has format 99"),
            (own | {"ranks": {1: own["ranks"][1]}}, "is incomplete"),
            (own | {"layout": None}, "is incomplete"),
            (None, "read the file on every rank"),
        ):
            with pytest.raises(ConfigError, match=message):
                optimizer.load_state_dict(bad)
        train(model, optimizer, range(2))


def stored_gathered_states_resume():
    for name, path in OTHER_FORMATS["gathered training-loop state"].values():
        with tempfile.TemporaryDirectory() as folder:
            stored = torch.load(unpack(name, Path(folder)) / path, weights_only=True)
        for case, (state, expected) in stored.items() if SIZE == 2 else ():
            _, result = loop_states.train(case, state)
            torch.testing.assert_close(result, expected, rtol=0, atol=1e-12, msg=case)
