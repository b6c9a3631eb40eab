"""Checks of two workers that FSDP shards over two ranks each.

``python -m MODULE CHECK...`` runs them as `loop_launch` does, which
would import FSDP for all other checks too.
"""

import contextlib
import io
import os
import re
import runpy
import sys
import tarfile
import tempfile
import time
import warnings
from functools import cache, partial
from pathlib import Path

import numpy as np
import pytest
import torch
import torch.distributed.checkpoint as dcp
from torch import nn
from torch.distributed.checkpoint.state_dict import (
    get_optimizer_state_dict,
    get_state_dict,
    set_state_dict,
)
from torch.distributed.device_mesh import DeviceMesh, init_device_mesh
from torch.distributed.fsdp import (
    CPUOffloadPolicy,
    FullyShardedDataParallel,
    MixedPrecisionPolicy,
    fully_shard,
)
from torch.distributed.tensor import DTensor, Replicate, Shard
from torch.distributed.tensor.parallel import ColwiseParallel, parallelize_module

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import algorithm
from dsgd_bench.algorithms.facts import Facts
from dsgd_bench.cli.dispatch import main
from dsgd_bench.errors import ConfigError, LoopError
from dsgd_bench.pytorch import (
    DistributedOptimizer,
    average_metric,
    broadcast_value,
    init_process_group,
)
from dsgd_bench.pytorch.checkpoints.state import RankState
from dsgd_bench.pytorch.job import world
from dsgd_bench.pytorch.parameters.model import LocalModel
from dsgd_bench.pytorch.parameters.shards import split_shard
from dsgd_bench.pytorch.runs.distributed import DistributedRun
from dsgd_bench.pytorch.settings import read_settings
from tests.integration.compat import loop_states
from tests.integration.torch.ranks import loop_scripts, rank_checks
from tests.integration.torch.ranks.loop_cases import (
    RANK,
    SIZE,
    assert_equal_on_all_ranks,
    clip_exactly,
    gather,
    report,
    sgd_for,
    through_a_file,
)
from tests.integration.torch.ranks.loop_plugin import averaged_models
from tests.support.paths import ROOT
from tests.support.sweeps import sweep

WORKER, INDEX = divmod(RANK, 2)

SETTINGS = {
    "allreduce-bucketed": {"bucket_bytes": 64},
    "choco": {"codec": "fp16"},
    "diloco": {"every": 3, "tau": 1},
    "odsgd": {"warmup": 2},
}


@cache
def mesh():
    os.environ["GLOO_SOCKET_IFNAME"] = "lo" if sys.platform == "linux" else "lo0"
    init_process_group("gloo")
    return init_device_mesh("cpu", (SIZE // 2, 2), mesh_dim_names=("worker", "shard"))


class Net(nn.Module):
    """Its shards are uneven, and those of `last` are empty on odd ranks."""

    def __init__(self, seed=0):
        super().__init__()
        torch.manual_seed(seed)
        self.frozen = nn.Linear(5, 5).requires_grad_(False)
        self.first, self.unused = nn.Linear(5, 7), nn.Linear(2, 3)
        self.last = nn.Linear(7, 1)
        self.register_buffer("running_mean", torch.tensor([float(seed)]))
        self.double()

    def forward(self, x):
        return self.last(self.first(self.frozen(x)).tanh())


ELEMENTWISE = [name for name in ALGORITHMS if ALGORITHMS[name].elementwise]


def shard(model, over=None, **options):
    over = over or mesh()["shard"]
    if isinstance(model, Net):
        fully_shard(model.first, mesh=over, **options)
    return fully_shard(model, mesh=over, **options)


def loss_of(model, step, ranks=(RANK,)):
    generators = [torch.Generator().manual_seed(100 * step + rank) for rank in ranks]
    x = torch.cat([torch.randn(4, 5, generator=each) for each in generators])
    x = x.to(next(model.parameters()).dtype)
    return (model(x) - x[:, :1] - 3).square().mean()


def train(model, optimizer, steps, clip=lambda: None):
    for step in () if getattr(optimizer, "serves", False) else steps:
        optimizer.zero_grad()
        loss_of(model, step).backward()
        clip()
        optimizer.step()


def whole(model):
    """Return all parameters as one vector; collective over the worker."""
    model.reshard()
    parts = [p.detach().full_tensor().flatten() for p in model.parameters()]
    return torch.cat(parts).numpy()


def flat(model):
    return torch.cat([p.detach().flatten() for p in model.parameters()]).numpy()


def create(name, make=None, seed=0, **options):
    model = shard(Net(seed))
    inner = make(model.parameters()) if make else sgd_for(name, model)
    options = SETTINGS.get(str(name), {}) | options
    return model, DistributedOptimizer(model, inner, name, **options)


adamw = partial(torch.optim.AdamW, lr=0.01)


class NormalizedSGD(torch.optim.Optimizer):
    """An optimizer that needs all shards of a gradient, with a replicated state."""

    def __init__(self, parameters):
        super().__init__(parameters, {"lr": 0.05})

    @torch.no_grad()
    def step(self):
        for p in self.param_groups[0]["params"]:
            if p.grad is not None:
                state, total = self.state[p], p.grad.square().sum()
                if isinstance(total, DTensor):
                    total = total.redistribute(placements=[Replicate()])
                state["sum"] = total + state.get("sum", 0.0)
                p.sub_(p.grad / state["sum"].sqrt(), alpha=self.param_groups[0]["lr"])


def sharded_allreduce_equals_hsdp():
    for make in (partial(torch.optim.SGD, lr=0.05, momentum=0.9), adamw):
        theirs = shard(Net(), mesh())
        clip = partial(clip_exactly, theirs, 0.5)
        train(theirs, make(theirs.parameters()), range(8), clip)
        options = {"max_grad_norm": 0.5, "overlap_backward": make is adamw}
        ours, optimizer = create("allreduce", make, **options)
        with optimizer:
            train(ours, optimizer, range(8))
            if overlap := optimizer._run.overlap:
                assert (overlap.overlapped_steps, overlap.repeated_steps) == (7, 0)
        error = np.abs(whole(ours) - whole(theirs)).max()
        report(f"{make.func.__name__} differs from HSDP by {error:.1e}")
        assert error < 1e-12


def train_unsharded(name, make, settings, steps):
    """Return the result of unsharded workers that compute the batches of two ranks."""
    model, peers = Net(), world.connect().partition(INDEX)
    inner = make(model.parameters()) if make else sgd_for(name, model)
    chosen = read_settings(name, None, settings, peers.size)
    run = DistributedRun(peers, LocalModel(model), [inner], chosen)
    run.start(RankState())
    is_server = peers.size - chosen.algorithm.servers(settings, peers.size) <= WORKER
    for step in range(0 if is_server else steps):
        inner.zero_grad()
        loss_of(model, step, (2 * WORKER, 2 * WORKER + 1)).backward()
        run.step(0.0)
    run.finish()
    peers.close()
    return flat(model)


def every_listed_algorithm_is_elementwise():
    names = [name for name in sorted(ELEMENTWISE) if ALGORITHMS[name].end_together]
    compare_with_unsharded([(name, None) for name in sweep(names, 2)])


def shards_equal_unsharded_workers():
    compare_with_unsharded([("diloco", adamw), ("sgp", NormalizedSGD), ("odsgd", None)])


def compare_with_unsharded(cases):
    worst = 0.0
    for name, make in cases:
        settings = {"every": 3} if "every" in ALGORITHMS[name].settings else {}
        settings |= SETTINGS.get(name, {"after": 0.0} if name == "postlocal" else {})
        model, optimizer = create(name, make, **settings)
        with optimizer:
            train(model, optimizer, range(7))
        error = np.abs(whole(model) - train_unsharded(name, make, settings, 7)).max()
        worst = max(worst, error)
        assert error < 1e-12, (name, make, error)
    report(f"{len(cases)} algorithms differ from unsharded workers by {worst:.1e}")


STREAMING = {"every": 4, "fragments": 3, "tau": 2, "alpha": 0.5}


def streaming_diloco_equals_unsharded_workers():
    """Fragments end within tensors, and some of 11 have no part on one of the ranks."""

    def by_columns(parameter):
        return Shard(1) if parameter.shape == (3, 2) else None

    for changes, limit in (
        ({}, 1e-12),
        ({"fragments": 11}, 1e-12),
        ({"fragments": 11, "communication_dtype": "bfloat16"}, 1e-12),
        ({"fragments": 11, "codec": "int4"}, 0.02),  # its blocks differ
    ):
        settings = STREAMING | changes
        model, optimizer = create("diloco", adamw, **settings)
        with optimizer:
            train(model, optimizer, range(9))
        expected = train_unsharded("diloco", adamw, settings, 9)
        error = np.abs(whole(model) - expected).max()
        report(f"streaming with {changes} differs from unsharded by {error:.1e}")
        assert error < limit
    model = Net().requires_grad_()
    indices = torch.arange(float(flat(model).size)).double()
    nn.utils.vector_to_parameters(indices, model.parameters())
    parameters = list(shard(model, shard_placement_fn=by_columns).parameters())
    own = torch.cat([each.to_local().flatten() for each in parameters]).tolist()
    for index, part in enumerate(split_shard(parameters, len(own), len(indices))):
        assert own[part] == [index] * (index in own)


def streaming_diloco_resumes_with_a_fragment_in_flight():
    for codec in ("none", "int4"):
        models = []
        for pause in (None, 5):
            model, optimizer = create("diloco", adamw, codec=codec, **STREAMING)
            if pause:
                with optimizer:
                    train(model, optimizer, range(pause))
                    state = through_a_file(optimizer.state_dict())
                model, optimizer = create("diloco", adamw, codec=codec, **STREAMING)
                optimizer.load_state_dict(state)
            with optimizer:
                train(model, optimizer, range(optimizer.steps, 11))
            models.append(whole(model))
        np.testing.assert_array_equal(*models)


def a_rank_may_hold_only_empty_shards():
    a_straggling_shard_loses_no_gradient([("adpsgd", 1), ("dasgd", 1), ("asgd", 1)])


def a_straggling_shard_loses_no_gradient(cases=(("adpsgd", 3), ("dasgd", 3))):
    """With a constant gradient, the final model counts the steps of all workers."""
    for name, rows in cases:
        model = nn.Linear(3, rows, bias=False).double()
        nn.init.zeros_(model.weight)
        inner = torch.optim.SGD(shard(model).parameters(), lr=1.0)
        with DistributedOptimizer(model, inner, name) as optimizer:
            while not optimizer.serves and optimizer.global_steps < 24:
                inner.zero_grad()
                model(torch.ones(3, dtype=torch.float64)).sum().backward()
                time.sleep(0.02 * (RANK == 3))
                optimizer.step()
        steps = gather(optimizer.steps)
        assert steps[0::2] == steps[1::2]
        assert optimizer.global_steps == sum(steps) >= 24
        expected = -sum(steps) / optimizer.workers
        np.testing.assert_allclose(whole(model), expected, rtol=1e-12, err_msg=name)


def asynchronous_shards_agree_on_every_pause():
    """Workers take different numbers of steps, and the first leaves early."""
    names = [name for name in sorted(ELEMENTWISE) if not ALGORITHMS[name].end_together]
    for name in sweep(names):
        settings = {"every": 2} if "every" in ALGORITHMS[name].settings else {}
        model, optimizer = create(name, **settings)
        before = loss_of(Net(), 99, (0, 1)).item()
        with optimizer:
            train(model, optimizer, range(2 + WORKER))
            if not optimizer.serves:
                assert average_metric(RANK) == (optimizer.workers - 1) / 2
            train(model, optimizer, range(2))
            if optimizer.workers // 2 - 1 == WORKER:
                optimizer.load_state_dict(through_a_file(optimizer.state_dict()))
                train(model, optimizer, range(2))
        assert_equal_on_all_ranks(whole(model))
        with torch.no_grad():
            assert loss_of(model, 99, (0, 1)).item() < before, name


def asynchronous_clipping_uses_the_whole_gradient():
    model, optimizer = create("independent", adamw, max_grad_norm=0.5)
    with optimizer:
        train(model, optimizer, range(4))
        ours = whole(model)
    plain = shard(Net())
    train(plain, adamw(plain.parameters()), range(4), partial(clip_exactly, plain, 0.5))
    np.testing.assert_allclose(ours, whole(plain), atol=1e-12)


def evaluation_sees_the_current_shards():
    """FSDP keeps gathered parameters after an evaluation; they must not be reused."""
    plain, x = Net(), torch.ones(1, 5, dtype=torch.float64)

    def evaluate(model):
        torch.nn.utils.vector_to_parameters(torch.tensor(expected), plain.parameters())
        with torch.no_grad():
            torch.testing.assert_close(model(x), plain(x), rtol=0, atol=1e-14)

    model = shard(Net(RANK), reshard_after_forward=False)
    with DistributedOptimizer(model, adamw(model.parameters()), "localsgd") as wrapper:
        assert model.running_mean.item() == 0
        model.running_mean.fill_(RANK)
        train(model, wrapper, range(3))
        expected = own = whole(model)
        mean = np.mean(gather(own), axis=0)
        evaluate(model)
        with wrapper.averaged():
            expected = mean
            evaluate(model)
            assert model.running_mean.item() == (SIZE - 1) / 2
            assert broadcast_value(RANK, root=3) == 3
        expected = own
        evaluate(model)
        assert model.running_mean.item() == RANK
    expected = mean
    evaluate(model)


def fsdp_options_equal_hsdp():
    def build(over, is_meta=False, **options):
        with torch.device("meta" if is_meta else "cpu"):
            model = shard(Net().float(), over, **options)
        if is_meta:
            model.to_empty(device="cpu")
            model.load_state_dict(shard(Net().float(), over).state_dict())
        return model, torch.optim.SGD(model.parameters(), lr=0.05)

    policy = MixedPrecisionPolicy(torch.bfloat16, reduce_dtype=torch.float32)
    for options in (
        {"is_meta": True},
        {"mp_policy": policy},
        {"offload_policy": CPUOffloadPolicy(pin_memory=False)},
    ):
        theirs, inner = build(mesh(), **options)
        train(theirs, inner, range(2))
        ours, inner = build(mesh()["shard"], **options)
        with DistributedOptimizer(ours, inner, "localsgd", every=1) as optimizer:
            train(ours, optimizer, range(2))
        np.testing.assert_allclose(whole(ours), whole(theirs), atol=1e-6)


def ordinary_loops_equal_fsdp():
    """With loaded weights, accumulation, a scaler, weight clipping and Muon.

    The reference is one worker with the batches of both. Under HSDP, Muon's bfloat16
    products would be split and rounded differently.
    """

    def run(model, optimizer, ranks):
        model.load_state_dict(shard(Net(5), model.last.bias.device_mesh).state_dict())
        scaler = torch.amp.GradScaler("cpu", init_scale=4.0)
        for step in range(3):
            optimizer.zero_grad()
            for part in (0, 1):
                model.set_requires_gradient_sync(part == 1)
                scaler.scale(loss_of(model, 2 * step + part, ranks)).backward()
            scaler.step(optimizer)
            scaler.update()
            with torch.no_grad():
                model.first.weight.clamp_(-0.2, 0.2)
        return whole(model)

    def muon(model):
        """PyTorch's Muon fails on a DTensor that has fewer rows than shards."""
        return torch.optim.Muon([model.first.weight], lr=0.02)

    ours, theirs = shard(Net()), shard(Net())
    with DistributedOptimizer(ours, muon(ours)) as optimizer:
        result = run(ours, optimizer, (RANK,))
    expected = run(theirs, muon(theirs), (INDEX, INDEX + 2))
    np.testing.assert_allclose(result, expected, rtol=0, atol=1e-12)


def weights_loaded_first_are_the_initial_model():
    """Also if they change only one rank's shards, as those of `last` do."""
    results = []
    for is_inside in (False, True):
        model, optimizer = create("diloco", adamw)
        if is_inside:
            optimizer.start()
        nn.init.ones_(model.last.weight)
        if not is_inside:
            optimizer.start()
        train(model, optimizer, range(5))
        optimizer.finish()
        results.append(whole(model))
    np.testing.assert_array_equal(*results)


@contextlib.contextmanager
def shared_folder():
    with tempfile.TemporaryDirectory() as folder:
        yield Path(gather(folder)[0])
        gather(None)


def resume_with_set_state_dict(model, optimizer, path):
    weights, state = get_state_dict(model, optimizer)
    saved = {"model": weights, "optimizer": state}
    dcp.load(saved, checkpoint_id=path)
    set_state_dict(
        model, optimizer, model_state_dict=weights, optim_state_dict=saved["optimizer"]
    )


def resume_as_stateful(_, optimizer, path):
    dcp.load({"optimizer": optimizer}, checkpoint_id=path)


def distributed_checkpoints_keep_every_replica():
    """The checkpoint is within a round, where replicas and optimizer states differ."""
    for name, make in (("diloco", adamw), ("sgp", NormalizedSGD)):
        with shared_folder() as path:
            model, optimizer = create(name, make)
            with optimizer:
                train(model, optimizer, range(5))
                with pytest.raises(LoopError, match="would mix their shards"):
                    model.state_dict()
                with optimizer.averaged():
                    weights = {k: v.clone() for k, v in model.state_dict().items()}
                state = get_optimizer_state_dict(model, optimizer)
                dcp.save({"model": weights, "optimizer": state}, checkpoint_id=path)
                train(model, optimizer, range(5, 8))
            expected = whole(model)
            for resume, is_inside in (
                (resume_with_set_state_dict, False),
                (resume_as_stateful, True),
            ):
                model, optimizer = create(name, make, seed=1 + RANK)
                if not is_inside:
                    resume(model, optimizer, path)
                else:
                    dcp.load({"model": model}, checkpoint_id=path)
                with optimizer:
                    if is_inside:
                        resume(model, optimizer, path)
                    train(model, optimizer, range(optimizer.steps, 8))
                np.testing.assert_array_equal(whole(model), expected)
    with pytest.raises(ConfigError, match="saved with algorithm sgp"):
        create("diloco", make)[1].load_state_dict(optimizer.state_dict())
    with pytest.raises(ConfigError, match=f"not the state_dict.. of rank {RANK}"):
        optimizer.load_state_dict(gather(optimizer.state_dict())[RANK - 1])
    with pytest.raises(ConfigError, match="does not support a sharded model"):
        optimizer.gather_state_dict()


def released_states_resume():
    path = ROOT / "tests/integration/compat/data/sharded-states-2.tar.xz"
    with tarfile.open(path) as tar:
        cases = torch.load(io.BytesIO(tar.extractfile(f"rank-{RANK}.pt").read()))
    for case, (state, expected) in cases.items():
        _, result = loop_states.train(case, state, mesh=mesh()["shard"])
        np.testing.assert_allclose(result, expected, atol=1e-12, err_msg=case)


def a_trace_shows_sharded_workers():
    with shared_folder() as path:
        model, optimizer = create("adpsgd", trace=path)
        with optimizer:
            train(model, optimizer, range(3))
        runs = gather(len(list(path.glob("*/READY"))))[0]
        status = gather(RANK or main(["report", str(path)]))[0]
    assert (runs, status) == (1, 0)


def declared_plug_ins_run_on_shards():
    declared = algorithm("mean", Facts(elementwise=True))(averaged_models)
    results = []
    for each in ("localsgd", declared):
        model, optimizer = create(each, adamw, every=2)
        with optimizer:
            train(model, optimizer, range(5))
        results.append(whole(model))
    np.testing.assert_allclose(*results, atol=1e-14)


def unsupported_sharding_is_rejected():
    def reject(text, model, name="localsgd", make=adamw, **options):
        with pytest.raises(ConfigError, match=text):
            DistributedOptimizer(
                model, make(model.parameters()), name, **options
            ).start()

    model = shard(Net())
    for name in ("powersgd", "sparta", "ssgd-backup", "ringleader"):
        reject(f"algorithm {name} cannot run on each shard", model, name)
    reject("the codec topk .* set codec='bfloat16'", model, "diloco", codec="topk")
    reject(r"declare Facts\(elementwise=True\)", model, averaged_models)
    reject("NormalizedSGD may need all shards", model, "adpsgd", NormalizedSGD)
    reject("max_grad_norm needs all shards", model, "asgd", max_grad_norm=1.0)
    reject("ranks_per_worker is 4, but the model is", model, ranks_per_worker=4)
    reject("sharded over all 4 ranks", fully_shard(Net()))
    reject(r"\(HSDP\)", shard(Net(), mesh()))
    reject("groups of consecutive ranks", shard(Net(), mesh()["worker"]))
    fully_shard((model := Net()).first, mesh=mesh()["shard"])
    reject("first.weight is sharded but unused.weight is not", model)
    reject("pass the same mesh", fully_shard(model, mesh=mesh()["worker"]))
    parallelize_module((model := Net()).first, mesh()["shard"], ColwiseParallel())
    reject("tensor parallelism", model)
    reject("tensor parallelism", shard(model, mesh()["worker"]))
    alone = DeviceMesh("cpu", [[r] for r in range(SIZE)], mesh_dim_names=("w", "s"))[
        "s"
    ]
    differing = "the mesh of fully_shard is of size 2 on rank 0 but"
    reject(f"{differing} of size 1 on rank 2", shard(Net(), alone if WORKER else None))
    reject(f"{differing} missing on rank 3", Net() if RANK == 3 else shard(Net()))
    with torch.device("meta"):
        reject("the model is on meta", shard(Net()))
    model = FullyShardedDataParallel(nn.Linear(2, 2), device_id=torch.device("cpu"))
    for each in (model, model.module):
        reject("wrapped in FullyShardedDataParallel", each)


def the_example_trains_and_resumes():
    example = runpy.run_path(str(ROOT / "examples/train_fsdp.py"))["main"]
    with shared_folder() as path, contextlib.redirect_stdout(io.StringIO()) as printed:
        for steps in ("10", "11"):
            sys.argv[1:] = ["--every", "5", "--steps", steps, "--out", str(path)]
            example()
    lines = re.findall(r"at step (\d+): (\S+)", gather(printed.getvalue())[0])
    assert [int(step) for step, _ in lines] == [0, 10, 10, 11]
    report(f"the example's losses: {lines}")
    assert float(lines[1][1]) == float(lines[2][1]) < float(lines[0][1]), lines


def evaluate_on_one_rank():
    """Ends the job: rank 0 would wait in FSDP's all-gather, and rank 1 in MPI."""
    model, optimizer = create("adpsgd")
    with optimizer:
        train(model, optimizer, range(2))
        if RANK == 0:
            with torch.no_grad():
                loss_of(model, 0)


def overwrite_a_loaded_replica():
    """Ends the job: the model of the checkpoint is the average of the replicas."""
    model, optimizer = create("diloco", adamw)
    with optimizer:
        train(model, optimizer, range(2))
        state = get_optimizer_state_dict(model, optimizer)
        with optimizer.averaged():
            copies = {k: v.clone() for k, v in model.state_dict().items()}
        set_state_dict(
            model, optimizer, model_state_dict=copies, optim_state_dict=state
        )
        train(model, optimizer, range(1))


if __name__ == "__main__":
    warnings.simplefilter("error")
    warnings.filterwarnings("ignore", "Detected an existing checkpoint")
    rank_checks.main(globals() | loop_scripts.CHECKS)
