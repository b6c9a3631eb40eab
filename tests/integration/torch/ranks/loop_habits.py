"""Checks that ordinary PyTorch code works in a training loop; see `loop_launch`."""

import contextlib
import copy
import io
import os
import pickle
import sys
import tempfile
import time
from functools import partial
from pathlib import Path
from unittest import mock

import numpy as np
import pytest
import torch
import torch.distributed as dist
from torch import nn
from torch.optim.optimizer import register_optimizer_step_post_hook
from torch.utils.data import DataLoader

from dsgd_bench import trace
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.errors import ConfigError, LaunchError, LoopError
from dsgd_bench.pytorch import (
    DistributedOptimizer,
    average_metric,
    broadcast_value,
)
from dsgd_bench.pytorch.job import world
from dsgd_bench.pytorch.parameters import averaging
from dsgd_bench.trial import devices
from tests.integration.compat import loop_states
from tests.integration.compat.released_data import OTHER_FORMATS, unpack
from tests.integration.torch.ranks.loop_cases import (
    RANK,
    SIZE,
    Net,
    assert_equal_on_all_ranks,
    batch_loss,
    flat,
    gather,
    sgd_for,
    train,
)
from tests.integration.torch.ranks.loop_plugin import RankDataset, averaged_models


@contextlib.contextmanager
def warnings_of_any_rank():
    """Collect what the ranks print on standard error."""
    world.warn_once.cache_clear()
    printed = []
    with contextlib.redirect_stderr(io.StringIO()) as text:
        yield printed
    lines = "".join(gather(text.getvalue())).splitlines()
    lines = [x for x in lines if "its first period" not in x]  # the checks are short
    printed += [x for x in lines if "waiting for slower" not in x]  # depends on load


def same_batches(model, optimizer, steps):
    """Train with equal data on all ranks, so that plain PyTorch is the reference."""
    for step in () if getattr(optimizer, "serves", False) else steps:
        optimizer.zero_grad()
        batch_loss(model, step, rank=0).backward()
        optimizer.step()


def assert_close(model, plain, name=""):
    np.testing.assert_allclose(flat(model), flat(plain), atol=1e-12, err_msg=name)


def fused_optimizers_keep_channels_last():
    def create():
        torch.manual_seed(0)
        model = nn.Sequential(nn.Conv2d(3, 4, 3), nn.Tanh(), nn.Conv2d(4, 2, 3))
        model.double().to(memory_format=torch.channels_last)
        return model, torch.optim.AdamW(model.parameters(), lr=0.01, fused=True)

    def steps(model, optimizer, seeds):
        for seed in () if getattr(optimizer, "serves", False) else seeds:
            x = torch.randn(4, 3, 6, 6, generator=torch.Generator().manual_seed(seed))
            optimizer.zero_grad()
            model(x.double()).square().mean().backward()
            optimizer.step()

    plain, reference = create()
    steps(plain, reference, range(9))
    for name in ("allreduce", "dpsgd-atc", "ssgd"):
        model, inner = create()
        steps(model, inner, range(3))
        with DistributedOptimizer(model, inner, name) as optimizer:
            assert model[0].weight.is_contiguous(memory_format=torch.channels_last)
            steps(model, optimizer, range(3, 9))
        assert_close(model, plain, name)


def saved_modules_are_plain():
    for algorithm in ("adpsgd", "easgd", averaged_models):
        model = nn.Sequential(nn.Linear(6, 3), nn.Linear(3, 1)).double()
        inner = torch.optim.SGD(model.parameters(), lr=0.1)
        with DistributedOptimizer(model, inner, algorithm) as optimizer:
            assert b"dsgd_bench" not in pickle.dumps(model)
            train(model, optimizer, range(2))
            with optimizer.averaged():
                assert b"dsgd_bench" not in pickle.dumps(model)
                storages = {p.untyped_storage().data_ptr() for p in model.parameters()}
                assert len(storages) == 4


def compiled_models_equal_eager_ones():
    """The model has run before the block, so its graph contains no hook."""
    results = []
    for compiled in (False, True):
        model = Net(0)
        call = torch.compile(model, backend="eager", fullgraph=True)
        call = call if compiled else model
        batch_loss(call, 0).backward()
        with DistributedOptimizer(model, sgd_for("dpsgd", model), "dpsgd") as optimizer:
            train(call, optimizer, range(4))
        results.append(flat(model))
    np.testing.assert_array_equal(*results)


def weights_loaded_first_are_the_initial_model():
    results = []
    for inside in (False, True):
        model = Net(RANK if inside else 99)
        inner = sgd_for("diloco", model)
        with DistributedOptimizer(model, inner, "diloco", every=2) as optimizer:
            model.load_state_dict(Net(99).state_dict())
            train(model, optimizer, range(6))
        results.append(flat(model))
    np.testing.assert_array_equal(*results)


def weight_clipping_equals_plain_pytorch():
    def steps(model, optimizer):
        for step in range(8):
            same_batches(model, optimizer, [step])
            for p in model.last.parameters():
                p.data = p.data.clamp(-0.1, 0.1)

    plain = Net(0)
    steps(plain, sgd_for("sgp", plain))
    groups = [("allreduce", 1), ("localsgd", 1), ("sgp", 1), ("allreduce", SIZE)]
    for name, group in groups:
        model = Net(0)
        inner = sgd_for(name, model)
        with DistributedOptimizer(model, inner, name, ranks_per_worker=group) as each:
            steps(model, each)
        assert_close(model, plain, name)


def local_steps_in_place_equal_those_on_a_copy():
    """The same generator as a plug-in runs on a copy of the model."""

    def on_a_copy(x, worker):
        yield from ALGORITHMS["localsgd"].steps(x, worker, every=2)

    def run(algorithm, make, **options):
        model = Net(RANK)
        inner = make(model.parameters(), lr=0.05)
        with DistributedOptimizer(model, inner, algorithm, **options) as optimizer:
            for step in range(5):
                optimizer.zero_grad()
                batch_loss(model, step).backward()
                bias = model.last.bias
                bias.grad = bias.grad.to_sparse() if step == 3 else bias.grad
                before = model.last.weight.grad.clone()
                optimizer.step()
                assert torch.equal(model.last.weight.grad, before)
                bias.data += RANK * (step == 2)
        return flat(model)

    nesterov = partial(torch.optim.SGD, momentum=0.9, nesterov=True, foreach=True)
    for make, norm in (torch.optim.AdamW, 0), (torch.optim.SGD, 0.1), (nesterov, 0):
        expected = run(on_a_copy, make, max_grad_norm=norm)
        actual = run("localsgd", make, max_grad_norm=norm, every=2)
        np.testing.assert_allclose(actual, expected, rtol=0, atol=1e-14)


def members_see_the_current_weights():
    model = Net(RANK)
    inner = sgd_for("sgp", model)
    with DistributedOptimizer(model, inner, "sgp", ranks_per_worker=SIZE) as optimizer:
        for step in range(3):
            train(model, optimizer, [step])
            assert_equal_on_all_ranks(flat(model))


def members_wait_for_their_leader_on_the_cpu():
    """NCCL has a time limit, so no member may wait in a broadcast for a slow leader."""
    create, entered = devices.group_vectors, []

    def create_timed(*arguments):
        vectors = create(*arguments)
        broadcast = vectors.broadcast

        def timed(x):
            entered.append(time.monotonic())
            broadcast(x)

        vectors.broadcast = timed
        return vectors

    def slow_mean(*arguments):
        time.sleep(0.2)
        ready.append(time.monotonic())
        return average(*arguments)

    model, ready, average = Net(RANK), [], averaging.average_vector
    optimizer = DistributedOptimizer(
        model, sgd_for("sgp", model), "sgp", ranks_per_worker=SIZE
    )
    with (
        mock.patch.object(devices, "group_vectors", create_timed),
        mock.patch.object(averaging, "average_vector", slow_mean),
        optimizer,
    ):
        train(model, optimizer, range(1))
    assert entered[-1] > gather(ready)[0][-1]


def parameter_groups_keep_their_rates():
    """With equal batches, each group follows the recursion of QGM at its own rate."""
    model, plain = Net(0), Net(0)
    rates = {"first": 0.005, "last": 0.05}
    groups = [{"params": getattr(model, k).parameters(), "lr": rates[k]} for k in rates]
    with DistributedOptimizer(model, torch.optim.SGD(groups), "qgm") as optimizer:
        for step in range(10):
            model.zero_grad()
            same_batches(model, optimizer, [step])
    rate_of = {p: rates[k] for k in rates for p in getattr(plain, k).parameters()}
    momentum = {p: torch.zeros_like(p) for p in rate_of}
    for step in range(10):
        plain.zero_grad()
        batch_loss(plain, step, rank=0).backward()
        for p, lr in rate_of.items():
            direction = p.grad + 0.9 * momentum[p]
            p.data -= lr * direction
            momentum[p] = 0.9 * momentum[p] + 0.1 * direction
    assert_close(model, plain)


def step_hooks_see_the_real_optimizer():
    for name in ("allreduce", "dpsgd"):
        model, seen, everywhere = Net(0), [], []
        inner = sgd_for(name, model)

        def clip(optimizer, *_, model=model, seen=seen):
            seen.append((optimizer, model.last.bias.grad, model.last.bias.data))
            model.last.bias.data.fill_(0.25)

        with (
            DistributedOptimizer(model, inner, name) as optimizer,
            inner.register_step_post_hook(clip),
            register_optimizer_step_post_hook(lambda *_, e=everywhere: e.append(1)),
        ):
            train(model, optimizer, range(3))
            assert model.last.bias.item() == 0.25
        assert [each[0] for each in seen] == [inner] * 3
        assert len(everywhere) == 3
        assert all(torch.isfinite(g).all() and x == 0.25 for _, g, x in seen)


def all_ranks_skip_an_overflow_together():
    plain = Net(0)
    same_batches(plain, sgd_for("sgp", plain), [0, 2])
    for name, group in (("allreduce", 1), ("sgp", 1), ("adpsgd", SIZE)):
        model, scaler = Net(0), torch.amp.GradScaler("cpu", init_scale=8.0)
        inner = sgd_for(name, model)
        with DistributedOptimizer(model, inner, name, ranks_per_worker=group) as each:
            for step in range(3):
                factor = torch.inf if (step, RANK) == (1, SIZE - 1) else 1.0
                each.zero_grad()
                scaler.scale(batch_loss(model, step, rank=0) * factor).backward()
                scaler.step(each)
                scaler.update()
        assert (each.steps, scaler.get_scale()) == (2, 4.0)
        assert_close(model, plain, name)


def drifted_replicas_end_as_rank_0():
    model = Net(0)
    inner = sgd_for("allreduce", model, lr=0.01 * (1 + RANK))
    with (
        warnings_of_any_rank() as printed,
        mock.patch.object(averaging, "SUM_ELEMENTS", 7),
        DistributedOptimizer(model, inner) as optimizer,
    ):
        train(model, optimizer, range(3))
        first = gather(flat(model))[0]
    np.testing.assert_array_equal(flat(model), first)
    assert len(printed) == 1
    assert "the ranks' models differ" in printed[0]


def buffers_follow_the_chosen_rule():
    mean, own = (SIZE + 1) / 2, RANK + 1
    rules = {"rank0": [1, 1], "local": [own, own], "average": [mean, mean]}
    for rule, expected in (rules | {None: [1, mean]}).items():
        model = Net(0)
        buffers = torch.zeros(()), torch.zeros(())
        model.register_buffer("codes", buffers[0])
        model.register_buffer("running_mean", buffers[1])
        model.register_buffer("count", torch.tensor(0))
        optimizer = DistributedOptimizer(model, sgd_for("sgp", model), buffers=rule)
        with warnings_of_any_rank() as printed, optimizer:
            for buffer in (*buffers, model.count):
                buffer.add_(own)
            with optimizer.averaged():
                assert list(buffers) == expected
            assert list(buffers) == [own, own]
            if state := optimizer.gather_state_dict():
                saved = state["model"]
                assert [saved["codes"], saved["running_mean"]] == expected
        assert list(buffers) == expected
        assert model.count == (own if rule == "local" else 1)
        assert not printed


def an_early_leaver_stalls_no_algorithm():
    """Ranks that stalled would stay near the leaver's model, where the loss is high."""
    for name in ("swift", "osgp", "ringleader", "ssp", "ssgd-backup"):
        model = nn.Linear(1, 1, bias=False).double()
        nn.init.zeros_(model.weight)
        inner = torch.optim.SGD(model.parameters(), lr=0.2)
        with DistributedOptimizer(model, inner, name) as optimizer:
            is_leaver = RANK == 0 and optimizer.workers > 1
            for step in range(0 if optimizer.serves else 1 if is_leaver else 30_000):
                optimizer.zero_grad()
                loss = (model(torch.ones(1, dtype=torch.float64)) - 1).square()
                loss.backward()
                optimizer.step()
                if loss < 1e-4 and step > 20:
                    break
                time.sleep(0.001)
        assert model.weight.item() > 0.9, name


def metrics_and_decisions_are_shared():
    assert average_metric(RANK) == (SIZE - 1) / 2
    assert broadcast_value({"stop": RANK}, root=1) == {"stop": 1}
    for name, group in (
        ("sgp", 1),
        ("adpsgd", 1),
        ("ssp", 1),
        ("osgp", 1),
        ("sgp", SIZE),
    ):
        model = Net(RANK)
        inner = sgd_for(name, model)
        with DistributedOptimizer(model, inner, name, ranks_per_worker=group) as each:
            train(model, each, range(2))
            if not each.serves:
                own, ranks = flat(model), np.arange(each.workers)
                with each.averaged():
                    mean = flat(model)
                    means = average_metric({"a": torch.tensor(RANK)}, weight=RANK + 1)
                    np.testing.assert_array_equal(flat(model), mean)
                assert means == {
                    "a": pytest.approx(np.average(ranks, weights=ranks + 1))
                }
                assert broadcast_value(RANK + 5) == 5
                np.testing.assert_array_equal(flat(model), own)
            train(model, each, range(2, 4))
            if RANK == 0:
                assert group > 1 or average_metric(3.0) == 3.0  # the others have left


def append(path, text):
    with path.open("a") as file:
        file.write(text)


def a_lone_collective_call_is_reported():
    """The other ranks train until rank 0 has reported that it waits."""
    for name in ("adpsgd", *["ssp"] * (SIZE > 2)):
        with tempfile.TemporaryDirectory() as folder:
            reported, model = Path(gather(folder)[0], "reported"), Net(RANK)
            with (
                mock.patch.object(world, "PATIENCE_SECONDS", 0.1),
                mock.patch.object(world, "warn_once", partial(append, reported)),
                DistributedOptimizer(model, sgd_for(name, model, 1e-4), name) as each,
            ):
                train(model, each, range(1))
                if RANK == 0:
                    each.state_dict()
                deadline = time.monotonic() + 120
                while not reported.exists() and time.monotonic() < deadline:
                    train(model, each, range(1))
            assert "rank 0 called state_dict() and has waited" in reported.read_text()
            gather(None)


def nested_blocks_equal_separate_ones():
    models = [Net(0), Net(1), Net(0), Net(1)]
    first, second, *alone = [
        DistributedOptimizer(model, sgd_for("dpsgd", model), "dpsgd")
        for model in models
    ]
    with first, second:
        for step in range(3):
            train(models[0], first, [step])
            train(models[1], second, [step])
        served = DistributedOptimizer(models[2], sgd_for("asgd", models[2]), "asgd")
        with pytest.raises(LoopError, match="nested with one that has a parameter"):
            served.start()
    for nested, model, optimizer in zip(models, models[2:], alone, strict=False):
        with optimizer:
            train(model, optimizer, range(3))
        np.testing.assert_array_equal(flat(nested), flat(model))


def plug_ins_have_their_own_context():
    def quiet(x, worker, *, timeout: float = 1.0):
        g = np.zeros_like(x)
        assert timeout == 5.0
        with np.errstate(over="raise"), torch.no_grad():
            while True:
                yield x
                worker.gradient(x, out=g)
                assert np.geterr()["over"] == "raise"
                assert not torch.is_grad_enabled()
                worker.fabric.average(g)
                x -= worker.lr * g

    model = Net(RANK)
    inner = sgd_for("sgp", model)
    with DistributedOptimizer(model, inner, quiet, timeout=5.0) as optimizer:
        train(model, optimizer, range(2))
        model.unused.bias.data.fill_(7.0)
        train(model, optimizer, range(2, 4))
        assert np.geterr()["over"] == "warn"
    assert model.unused.bias.tolist() == [7.0, 7.0]


def steps_without_a_gradient_survive_the_fill_of_cupy():
    class FillsLikeCupy(np.ndarray):
        def fill(self, value):
            super().fill(value + 0.0)

    def zeros_like(*arguments, zeros_like=np.zeros_like, **options):
        return zeros_like(*arguments, **options).view(FillsLikeCupy)

    model = Net(RANK)
    inner = torch.optim.AdamW(model.parameters())
    with (
        mock.patch.object(np, "zeros_like", zeros_like),
        DistributedOptimizer(model, inner, "osgp") as optimizer,
    ):
        train(model, optimizer, range(20 if RANK else 2))
    assert inner.state[model.last.bias]["step"] == optimizer.steps


def transports_agree():
    results = []
    for name in ("dpsgd", "odsgd"):
        for transport in ("shared", "mpi"):
            model, options = Net(RANK), {"warmup": 1} if name == "odsgd" else {}
            options |= {"transport": transport, "collectives": "mpi", "timeout": 5}
            inner = sgd_for(name, model)
            with DistributedOptimizer(model, inner, name, **options) as optimizer:
                for step in range(0 if optimizer.serves else 4):
                    train(model, optimizer, [step])
                    if transport == "mpi":  # while an exchange is in flight
                        optimizer.state_dict()
            results.append(flat(model))
    np.testing.assert_allclose(results[::2], results[1::2], atol=1e-14)
    with pytest.raises(
        ConfigError, match="transport is 'ipc', but the model is on cpu"
    ):
        DistributedOptimizer(model, inner, transport="ipc").start()


def loader_processes_know_their_rank():
    if RANK == SIZE - 1:
        loader = DataLoader(RankDataset(), None, num_workers=1)
        loader.multiprocessing_context = "spawn"
        assert list(loader) == [[RANK, SIZE]]
    if SIZE > 1:
        with mock.patch("multiprocessing.parent_process"), mock.patch.dict(os.environ):
            del os.environ[world.RANKS_VARIABLE]
            with pytest.raises(LaunchError, match="call it once in the main process"):
                world.get_rank()


def a_failing_trace_does_not_end_the_training():
    def full_disk(_):
        raise OSError(28, "No space left on device")

    with tempfile.TemporaryDirectory() as folder:
        model, runs = Net(RANK), Path(gather(folder)[0])
        optimizer = DistributedOptimizer(model, sgd_for("sgp", model), trace=runs)
        with warnings_of_any_rank() as printed, optimizer:
            if RANK == 1:
                writer = optimizer._run._trace._shard
                assert isinstance(writer, trace.ShardWriter)
                writer._flush = full_disk.__get__(writer)
            train(model, optimizer, range(2))
            while RANK == 1 and not writer.failure:
                time.sleep(0.05)
            train(model, optimizer, range(2, 4))
        assert optimizer.steps == 4
        assert ["continues without a trace" in line for line in printed] == [True]
        assert "No space left" in next(runs.glob("*/ERROR")).read_text()
        gather(None)


def mistakes_are_named_at_the_next_step():
    model = Net(RANK)
    inner = sgd_for("adpsgd", model)
    with DistributedOptimizer(model, inner, "adpsgd") as optimizer:
        train(model, optimizer, range(1))
        with pytest.raises(LoopError, match=r"step\(\) of the wrapped SGD is called"):
            inner.step()
        model.head = nn.Linear(1, 1)
        with pytest.raises(LoopError, match=r"parameter head\.weight was added"):
            optimizer.step()
        del model.head
        last, model.last = model.last, copy.deepcopy(model.last)
        with pytest.raises(LoopError, match=r"parameter last\.weight was replaced"):
            optimizer.step()
        model.last = last
        inner.add_param_group({"params": [nn.Parameter(torch.ones(5))]})
        with pytest.raises(LoopError, match=r"add_param_group\(\) added a parameter"):
            optimizer.step()
        inner.param_groups.pop()
        loss = batch_loss(model, 0)
        optimizer.step()
        with pytest.raises(RuntimeError, match="modified by an inplace operation"):
            loss.backward()
    sparse = nn.Embedding(3, 2, sparse=True)
    with pytest.raises(ConfigError, match="SparseAdam needs sparse gradients"):
        DistributedOptimizer(sparse, torch.optim.SparseAdam(sparse.parameters()))


def ddp_is_found_anywhere_around_the_model():
    os.environ["GLOO_SOCKET_IFNAME"] = "lo" if sys.platform == "linux" else "lo0"
    with tempfile.TemporaryDirectory() as folder:
        store = f"file://{gather(folder)[0]}/store"
        dist.init_process_group("gloo", store, rank=RANK, world_size=SIZE)
        model = Net(RANK)
        optimizer = DistributedOptimizer(model, sgd_for("diloco", model), "diloco")
        for wrapped in (model, model.last, nn.Sequential(model)):
            ddp = nn.parallel.DistributedDataParallel(wrapped)
            with pytest.raises(LoopError, match="wrapped in DistributedDataParallel"):
                optimizer.start()
            del ddp
        with optimizer:
            nn.parallel.DistributedDataParallel(Net(0))
            with pytest.raises(LoopError, match="wrapped in DistributedDataParallel"):
                nn.parallel.DistributedDataParallel(model)
        dist.destroy_process_group()
        gather(None)


def unusual_buffers_survive_averaging_and_resuming():
    def create():
        model = Net(0)
        model.register_buffer("positions", torch.arange(4).expand(3, 4))
        model.register_buffer("cache", torch.ones(2), persistent=False)
        model.register_buffer("observed", torch.zeros(0))
        return model, DistributedOptimizer(model, sgd_for("sgp", model), "sgp")

    model, optimizer = create()
    with optimizer:
        train(model, optimizer, range(1))
        model.observed, original = torch.ones(3), model.cache
        with optimizer.averaged():
            model.cache = torch.full((2,), 5.0)
        assert (original.tolist(), model.cache.tolist()) == ([1, 1], [5, 5])
    state, (model, optimizer) = optimizer.state_dict(), create()
    optimizer.load_state_dict(state)
    with optimizer:
        assert model.observed.tolist() == [1, 1, 1]
    model.last.requires_grad_(False)
    with pytest.raises(ConfigError, match=r"last\.bias is frozen, but is trained"):
        optimizer.load_state_dict(state)


def a_gradient_of_negative_zero_is_a_step():
    for name in ("allreduce", "localsgd"):
        model = nn.Linear(1, 1, bias=False)
        inner = torch.optim.Adam(model.parameters())
        with DistributedOptimizer(model, inner, name) as optimizer:
            model.weight.grad = torch.full((1, 1), -0.0)
            optimizer.step()
        assert inner.state[model.weight]["step"] == 1


def changes_that_averaging_dilutes_are_reported():
    model = Net(RANK)
    optimizer = DistributedOptimizer(model, sgd_for("diloco", model), "diloco")
    with warnings_of_any_rank() as printed, optimizer:
        model.last.requires_grad_(False)
        train(model, optimizer, range(2))
    assert len(printed) == 1
    assert "last.weight was frozen inside the block" in printed[0]


def weights_that_rank_0_loads_last_are_the_result():
    for name in ("allreduce", "diloco", "localsgd", "sgp", "adpsgd"):
        model, best = Net(RANK), Net(99)
        with DistributedOptimizer(model, sgd_for(name, model), name) as optimizer:
            train(model, optimizer, range(2))
            if RANK == 0:
                model.load_state_dict(best.state_dict())
        np.testing.assert_array_equal(flat(model), flat(best), name)


def released_states_resume():
    versions = OTHER_FORMATS["training-loop state"].values() if SIZE == 2 else ()
    for name, _ in versions:
        with tempfile.TemporaryDirectory() as folder:
            path = unpack(name, Path(folder)) / f"rank-{RANK}.pt"
            stored = torch.load(path, weights_only=True)
        assert stored.keys() == loop_states.CASES.keys()
        for case, (state, expected) in stored.items():
            _, result = loop_states.train(case, state)
            torch.testing.assert_close(result, expected, rtol=0, atol=1e-12, msg=case)
