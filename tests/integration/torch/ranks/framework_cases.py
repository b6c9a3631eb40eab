"""Checks of the framework adapters, which run on both ranks of one launch."""

import atexit
import copy
import inspect
import io
import os
import pickle
import pkgutil
import signal
import sys
from contextlib import contextmanager, redirect_stderr
from functools import partial
from unittest import mock

import pytest
import torch
import torch.distributed as dist
import transformers
from accelerate.utils import DDPCommunicationHookType, DistributedDataParallelKwargs
from lightning.pytorch import callbacks
from lightning.pytorch.plugins.precision import MixedPrecision
from lightning.pytorch.tuner import Tuner
from mpi4py import MPI
from safetensors.torch import load_file, save_file
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.tensor.parallel import ColwiseParallel, parallelize_module
from torch.utils.data import DataLoader

from dsgd_bench.errors import DsgdError
from dsgd_bench.pytorch import DistributedOptimizer, get_rank
from dsgd_bench.pytorch.frameworks.accelerator import DistributedAccelerator
from dsgd_bench.pytorch.frameworks.strategy import DistributedStrategy
from dsgd_bench.pytorch.frameworks.trainer import DistributedTrainer
from dsgd_bench.pytorch.job import deadlock, world
from tests.integration.compat import adapter_states
from tests.integration.compat.released_data import unpack
from tests.integration.torch.ranks import framework_runs as runs
from tests.integration.torch.ranks.framework_runs import DATA, Model, Run, weights

DILOCO = "diloco", {"every": 5}
"""Its one outer step is in the last epoch, so the ranks differ at every checkpoint."""

OVERLAPPED = "allreduce", {"overlap_backward": True}

SHIFTED = {"layers.2.bias": torch.tensor([100.0], dtype=torch.float64)}

assert_close = partial(torch.testing.assert_close, rtol=0, atol=1e-12)


def is_common(tensor):
    return torch.equal(*MPI.COMM_WORLD.allgather(tensor))


@contextmanager
def printed_warnings():
    """Provide a list that receives the lines of our warnings at the end."""
    world.warn_once.cache_clear()
    lines = []
    with redirect_stderr(io.StringIO()) as stream:
        yield lines
    ours = [x for x in stream.getvalue().splitlines() if "dsgd-bench: warning" in x]
    ours = [x for x in ours if "its first period" not in x]  # the checks are short
    lines += [x for x in ours if "waiting for slower" not in x]  # depends on the load


def evaluated_and_saved_models_are_the_plain_loops_average(folder):
    for train in runs.FRAMEWORKS:
        for index, method in enumerate((DILOCO, ("allreduce", {}), OVERLAPPED)):
            run = Run(folder / f"{train.__name__}-{index}", *method)
            with printed_warnings() as lines:
                saved = list(map(weights, train(run)))
            assert lines == []
            expected = runs.with_plain_loop(run)
            assert len(expected) == runs.EPOCHS
            assert not is_common(run.model.batches[0]["x"])
            assert_close(run.model.evaluated, expected)
            assert_close(saved, expected)
            assert_close(weights(run.model), expected[-1])


def a_run_resumes_to_the_same_weights(folder):
    for train in runs.FRAMEWORKS:
        whole = Run(folder / train.__name__, *DILOCO)
        train(whole)
        resumed = Run(folder / f"resumed-{train.__name__}", *DILOCO, whole.folder)
        train(resumed)
        assert len(resumed.model.evaluated) == runs.EPOCHS - 1
        assert torch.equal(weights(resumed.model), weights(whole.model))


def asynchronous_algorithms_evaluate_and_save_one_model(folder):
    for train in runs.FRAMEWORKS:
        for algorithm in ("adpsgd", "dasgd"):
            run = Run(folder / f"{train.__name__}-{algorithm}", algorithm)
            saved = list(map(weights, train(run)))
            assert all(map(is_common, run.model.evaluated))
            assert_close(saved, run.model.evaluated)
            assert_close(weights(run.model), saved[-1])


def overlapped_forms_evaluate_save_and_resume(folder):
    """Both have a message in flight whenever the framework calls a collective."""
    for train in runs.FRAMEWORKS:
        for method in ("osgp", {}), ("odsgd-colocated", {"warmup": 0}):
            whole = Run(folder / f"{train.__name__}-{method[0]}", *method)
            with printed_warnings() as lines:
                saved = list(map(weights, train(whole)))
            assert lines == []
            assert all(map(is_common, whole.model.evaluated))
            assert_close(saved, whole.model.evaluated)
            resumed = Run(whole.folder.with_suffix(".2"), *method, whole.folder)
            train(resumed)
            assert torch.equal(weights(resumed.model), weights(whole.model))
            assert_close(saved, runs.with_plain_loop(whole))


def osgp_survives_a_collective_in_every_step(folder):
    class Meeting(Model):
        def forward(self, x, labels):
            dist.barrier()
            return super().forward(x, labels)

    variants = {}, {"tau": 0}, {"tau": 3}, {"split_first": True}, {"transport": "mpi"}
    for settings in variants:
        run = Run(folder, "osgp", settings, model=Meeting())
        accelerator, *rest = prepared(run, DATA * 3)
        for _ in range(2):
            runs.accelerate_epoch(accelerator, *rest)
            accelerator.wait_for_everyone()
        accelerator.free_memory()
        first, *others = MPI.COMM_WORLD.allgather(weights(run.model))
        assert all(torch.equal(first, other) for other in others)


def a_checkpoint_of_ddp_resumes(folder):
    ddp = Run(folder / "ddp", "allreduce")
    runs.create_trainer(ddp, transformers.Trainer).train()
    dist.barrier()
    resumed = Run(folder / "resumed", "allreduce", resume=ddp.folder)
    runs.with_trainer(resumed)
    ours, theirs = (list(run.model.parameters()) for run in (resumed, ddp))
    assert_close(ours, theirs, atol=1e-6)  # PyTorch adds 1e-6 to the clipped norm


def a_script_without_the_adapter_resumes(folder):
    whole = Run(folder / "whole", "allreduce")
    runs.with_trainer(whole)
    ddp = Run(folder / "ddp", "allreduce")
    first = whole.folder / f"checkpoint-{runs.STEPS_PER_EPOCH}"
    runs.create_trainer(ddp, transformers.Trainer).train(str(first))
    assert_close(*(list(run.model.parameters()) for run in (ddp, whole)), atol=1e-6)


def weights_that_were_changed_in_a_checkpoint_are_kept(folder):
    """Training moves the bias by at most 0.05 per step, and never back from 100."""
    for train in runs.FRAMEWORKS:
        saved = Run(folder / train.__name__, *DILOCO)
        train(saved)
        dist.barrier()  # every rank reads the checkpoints after training
        if get_rank() == 0:
            for path in saved.folder.glob("*/model.safetensors"):
                save_file(load_file(path) | SHIFTED, path.with_suffix(".new"))
                path.with_suffix(".new").replace(path)
            for path in saved.folder.glob("*.ckpt"):
                checkpoint = torch.load(path)
                checkpoint["state_dict"] |= SHIFTED
                torch.save(checkpoint, path)
        dist.barrier()
        resumed = Run(folder / f"resumed-{train.__name__}", *DILOCO, saved.folder)
        resumed.settings = {"every": 1}
        with printed_warnings() as lines:
            train(resumed)
        assert len(lines) == (get_rank() == 0)
        assert abs(resumed.model.layers[2].bias.item() - 100) < 1

    run = Run(folder / "after", *DILOCO)
    trainer = runs.create_lightning_trainer(run, max_epochs=1)
    trainer.fit(run.model, *runs.loaders())
    for change in ({}, SHIFTED):
        run.model.load_state_dict(change, strict=False)
        trainer.save_checkpoint(run.folder / "epoch=0.ckpt")
        resumed = Run(folder / f"after-{len(change)}", *DILOCO, run.folder)
        with printed_warnings() as lines:
            runs.with_lightning(resumed)
        assert len(lines) == (bool(change) and get_rank() == 0)
        assert (resumed.model.layers[2].bias.item() > 90) == bool(change)


def parameters_can_be_unfrozen_during_training(folder):
    class Unfreezing(Model):
        def forward(self, x, labels):
            if self.training and len(self.batches) == self.due:
                self.before = self.layers[0].weight.detach().clone()
                self.requires_grad_()
            return super().forward(x, labels)

    grouped = "sgp", {"ranks_per_worker": 2}
    methods = OVERLAPPED, ("adpsgd", {}), grouped
    for train, later in zip(runs.FRAMEWORKS, methods, strict=True):
        # In the first step, and in the last forward pass of a later one.
        for due, method in (0, DILOCO), (7, later):
            model = Unfreezing()
            model.due = due
            model.layers[0].requires_grad_(requires_grad=False)
            train(Run(folder / f"{train.__name__}-{due}", *method, model=model))
            assert not torch.equal(model.layers[0].weight, model.before)
            assert all(map(is_common, [*model.evaluated, weights(model)]))

    accelerator, model = runs.create_accelerator(Run(folder, "allreduce")), Model()
    first = model.layers[0].requires_grad_(requires_grad=False).weight
    sgd = torch.optim.SGD(model.layers[1:].parameters(), 0.1)
    model, optimizer, loader = accelerator.prepare(model, sgd, runs.loaders()[0])
    runs.accelerate_epoch(accelerator, model, optimizer, loader)
    accelerator.wait_for_everyone()
    before = first.clone()
    optimizer.add_param_group({"params": first.requires_grad_()})
    runs.accelerate_epoch(accelerator, model, optimizer, loader)
    assert is_common(first.detach())
    assert not torch.equal(first, before)
    accelerator.free_memory()


def accelerate_loads_the_average_and_ends_with_the_script(folder):
    with mock.patch.object(atexit, "register") as register:
        accelerator, model, optimizer, loader = prepared(Run(folder, *DILOCO))
    runs.accelerate_epoch(accelerator, model, optimizer, loader)
    assert optimizer.state_dict()["param_groups"][0]["lr"] == 0.05
    accelerator.save_state(folder)
    best = weights(model)
    runs.accelerate_epoch(accelerator, model, optimizer, loader)
    accelerator.load_state(folder)
    assert torch.equal(weights(model), best)
    runs.accelerate_epoch(accelerator, model, optimizer, loader)
    assert not is_common(weights(model))
    register.call_args.args[0]()
    assert is_common(weights(model))
    accelerator.free_memory()


def an_optimizer_that_was_not_prepared_is_rejected(folder):
    accelerator, model, other = DistributedAccelerator(), Model(), Model()
    adamw, second = (m.optimizer_and_schedule()[0] for m in (model, other))
    accelerator.prepare(model, other)
    with rejected("would not train together"):
        adamw.step()
    accelerator.prepare(adamw).step()
    with rejected("would not train together"):
        second.step()
    accelerator.free_memory()
    second.step()
    accelerator, *_ = prepared(Run(folder, *DILOCO))
    assert not sys.modules["torch.optim.optimizer"]._global_optimizer_pre_hooks
    accelerator.free_memory()


def a_wait_for_a_rank_in_another_collective_raises(folder):
    """Rank 0 only pretends to wait, because a failed wait would end the job."""
    for call, pattern in ("step()", "equally many"), ("averaged()", "main process"):
        with mock.patch.object(deadlock, "INTERVAL_SECONDS", 0.01):
            accelerator, _, optimizer, _ = prepared(Run(folder, *DILOCO))
            if get_rank() == 0:
                with rejected(pattern), optimizer.optimizer._calling(call):
                    while True:
                        world.check_peers()
            dist.barrier()
            accelerator.free_memory()


def early_stopping_ends_with_the_best_average(folder):
    """The loss falls, so the first epoch has the greatest."""

    class Mixed(DistributedTrainer, transformers.Seq2SeqTrainer):
        pass

    assert Mixed.evaluate is transformers.Seq2SeqTrainer.evaluate
    run = Run(folder / "trainer", *DILOCO)
    best = {"load_best_model_at_end": True, "metric_for_best_model": "loss"}
    trainer = runs.create_trainer(run, greater_is_better=True, **best)
    trainer.add_callback(transformers.EarlyStoppingCallback(1))
    trainer.train()
    assert len(run.model.evaluated) == 2
    assert torch.equal(weights(run.model), run.model.evaluated[0])
    trainer.train()
    assert is_common(weights(run.model))

    run = Run(folder / "lightning", *DILOCO)
    keeper = callbacks.ModelCheckpoint(run.folder, monitor="loss", mode="max")
    stopper = callbacks.EarlyStopping("loss", mode="max", patience=1)
    trainer = runs.create_lightning_trainer(run, callbacks=[keeper, stopper])
    trainer.fit(run.model, *runs.loaders())
    trainer.save_checkpoint(folder / "after.ckpt")
    assert len(run.model.evaluated) == 2
    trainer.validate(dataloaders=runs.loaders()[1], ckpt_path="best", verbose=False)
    assert torch.equal(weights(run.model), run.model.evaluated[0])

    run = Run(folder, *DILOCO)
    accelerator, model, *rest = prepared(run)
    states = []
    for _ in range(2):
        runs.accelerate_epoch(accelerator, model, *rest)
        accelerator.wait_for_everyone()
        states.append(copy.deepcopy(model.state_dict()))
    model.load_state_dict(states[0])
    accelerator.free_memory()
    assert is_common(weights(model))
    assert_close(weights(model), weights(states[0]))


def prepared(run, data=DATA, **options):
    accelerator = runs.create_accelerator(run, **options)
    adamw, _ = run.model.optimizer_and_schedule()
    loader = DataLoader(data, runs.BATCH)
    return accelerator, *accelerator.prepare(run.model, adamw, loader)


def asynchronous_ranks_may_have_uneven_epochs(folder):
    run = Run(folder, "adpsgd")
    own = DataLoader(DATA[: 12 * (1 + get_rank())], runs.BATCH)
    trainer = runs.create_lightning_trainer(run, use_distributed_sampler=False)
    trainer.fit(run.model, own, runs.loaders()[1])
    assert trainer.global_step == 2 * runs.EPOCHS * (1 + get_rank())
    assert all(map(is_common, [*run.model.evaluated, weights(run.model)]))

    run = Run(folder, "adpsgd")
    accelerator, model, *rest = prepared(run, DATA[:15], even_batches=False)
    runs.accelerate_epoch(accelerator, model, *rest)
    accelerator.free_memory()
    assert len(model.batches) == 3 - get_rank()
    assert is_common(weights(model))


def no_rank_waits_for_another_within_an_epoch(folder):
    """Rank 0 stalls in its first step until rank 1 has begun its last one."""

    class Stalling(Model):
        def forward(self, x, labels, **_):  # Trainer counts tokens for such a model
            count = len(self.batches) if self.training else None
            if (get_rank(), count) == (1, runs.ACCUMULATION * runs.STEPS_PER_EPOCH - 1):
                MPI.COMM_WORLD.send(None, 0)
            if (get_rank(), count) == (0, 0):
                MPI.COMM_WORLD.recv(source=1)
            return super().forward(x, labels)

    for train in runs.FRAMEWORKS:
        train(Run(folder / train.__name__, "adpsgd", model=Stalling()))


def an_overflow_on_one_rank_skips_the_step_on_all(folder):
    class Overflowing(Model):
        def forward(self, x, labels):
            loss = super().forward(x.float(), labels.float())["loss"]
            is_due = get_rank() == 1 and len(self.batches) == 1
            return {"loss": loss * (torch.inf if is_due else 1.0)}

        def on_before_optimizer_step(self, _optimizer):
            self.norm = max(p.grad.abs().max() for p in self.parameters())

    run = Run(folder, "allreduce", model=Overflowing().float())
    scaler = torch.amp.GradScaler("cpu", 1024.0)
    plugin = MixedPrecision("16-mixed", "cpu", scaler)
    options = {"plugins": plugin, "max_epochs": 1, "limit_val_batches": 0}
    trainer = runs.create_lightning_trainer(run, **options)
    trainer.fit(run.model, *runs.loaders())
    assert scaler.get_scale() == 512.0
    assert run.model.norm < 100  # hooks and clipping get the unscaled gradient
    assert trainer.optimizers[0].state_dict()["state"][0]["step"] == 1

    model = Overflowing().float()
    accelerator = DistributedAccelerator(algorithm="allreduce", cpu=True)
    accelerator.scaler = torch.amp.GradScaler("cpu", 1024.0)
    model, optimizer, schedule, loader = accelerator.prepare(
        model, *model.optimizer_and_schedule(), runs.loaders()[0]
    )
    skipped = []
    for batch in loader:
        accelerator.backward(model(**batch)["loss"])
        optimizer.step()
        schedule.step()
        optimizer.zero_grad()
        skipped.append(accelerator.optimizer_step_was_skipped)
    accelerator.free_memory()
    assert skipped == [True, False, False, False]
    assert schedule.scheduler.last_epoch == 3 * 2  # Accelerate steps once per rank


def a_use_of_one_replica_is_reported(folder):
    accelerator, model, *rest = prepared(Run(folder, *DILOCO))
    runs.accelerate_epoch(accelerator, model, *rest)
    batch = model.batches[0]
    with printed_warnings() as lines, torch.no_grad():
        model.state_dict()
        model.eval()(**batch)
        pickled = pickle.dumps(model)
    assert len(lines) == 3
    assert all("wait_for_everyone" in line for line in lines)
    assert b"dsgd_bench" not in pickled
    copies = pickle.loads(pickled), copy.deepcopy(model)
    with printed_warnings() as lines, torch.no_grad():
        for other in copies:
            other.state_dict()
            other(**batch)
        accelerator.wait_for_everyone()
        assert is_common(weights(model.state_dict()))
        model(**batch)
        accelerator.load_state(accelerator.save_state(folder))
    assert lines == []
    accelerator.free_memory()


def lightning_tunes_and_optimizes_manually(folder):
    class Automatic(Model):
        lr = 0.1

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), self.lr)

    class Manual(Automatic):
        def training_step(self, batch):
            optimizer = self.optimizers()
            optimizer.zero_grad()
            self.manual_backward(super().training_step(batch))
            optimizer.step()

    final = []
    for model in (Automatic(), Manual()):
        model.automatic_optimization = type(model) is Automatic
        options = {"accumulate_grad_batches": 1, "gradient_clip_val": None}
        run = Run(folder / type(model).__name__, *DILOCO)
        trainer = runs.create_lightning_trainer(run, max_epochs=2, **options)
        if model.automatic_optimization:
            tuner, loader = Tuner(trainer), runs.loaders()[0]
            tuner.lr_find(model, loader, num_training=3, update_attr=False)
        trainer.fit(model, *runs.loaders())
        final.append(weights(model))
    assert_close(*final)


@contextmanager
def rejected(pattern):
    with pytest.raises(DsgdError, match=pattern) as caught:
        yield
    assert "\n" not in str(caught.value)


def other_parallelism_is_rejected(folder):
    run = Run(folder, *DILOCO)
    hook = DistributedDataParallelKwargs(comm_hook=DDPCommunicationHookType.FP16)
    for pattern, option in {
        "DeepSpeed": {"deepspeed_plugin": object()},
        "FSDP": {"fsdp_plugin": object()},
        "tensor": {"parallelism_config": object()},
        "communication hook": {"kwargs_handlers": [hook]},
    }.items():
        with rejected(pattern):
            DistributedAccelerator(**option)
    launched = mock.patch.dict(os.environ, ACCELERATE_USE_DEEPSPEED="true")
    with launched, rejected("ACCELERATE_USE_DEEPSPEED"):
        DistributedAccelerator()
    for pattern, name in {"DeepSpeed": "deepspeed", "FSDP": "fsdp"}.items():
        arguments = transformers.TrainingArguments(folder, use_cpu=True)
        setattr(arguments, name, True)  # the constructor would need the library
        with rejected(pattern):
            DistributedTrainer(run.model, arguments)
    with rejected("no argument find_unused_parameters"):
        DistributedStrategy("diloco", find_unused_parameters=True)

    split = Run(folder, *DILOCO)
    mesh = init_device_mesh("cpu", (2,))
    parallelize_module(split.model.layers[0], mesh, ColwiseParallel())
    for train in runs.FRAMEWORKS:
        with rejected("layers.0.weight is a DTensor"):
            train(split)
    ddp = torch.nn.parallel.DistributedDataParallel(run.model)
    with rejected("DistributedDataParallel"):
        DistributedAccelerator().prepare(ddp, *run.model.optimizer_and_schedule())


def what_cannot_be_honored_is_rejected(folder):
    for train in runs.FRAMEWORKS:
        saved = Run(folder / train.__name__, *DILOCO)
        train(saved)
        with rejected("parameter server"):
            train(Run(folder, "asgd"))
        with rejected("needs further steps"):
            train(Run(folder, "swift"))
        with rejected("evrey"):
            train(Run(folder, "diloco", {"evrey": 3}))
        with rejected("dtype=torch.float32"):
            train(Run(folder, "sgp", model=Model().bfloat16()))
        with rejected("pass a dictionary"):
            train(Run(folder, "diloco", "every=3"))
        if train is not runs.with_accelerate:  # its block would stay open
            with rejected("saved with algorithm diloco"):
                train(Run(folder, "sgp", resume=saved.folder))
    run = Run(folder, *DILOCO)
    with rejected("auto_find_batch_size"):
        runs.create_trainer(run, auto_find_batch_size=True)
    alone = mock.patch.object(transformers.TrainingArguments, "world_size", 1)
    with alone, rejected("sees 1 of the 2 ranks"):
        runs.create_trainer(run)
    with mock.patch.dict(sys.modules, pytorch_lightning=1), printed_warnings() as lines:
        DistributedStrategy()
    assert len(lines) == (get_rank() == 0)
    with rejected("3 devices"):
        runs.create_lightning_trainer(run, devices=3)
    for callback in (
        callbacks.StochasticWeightAveraging(0.1),
        callbacks.ModelCheckpoint(folder, save_on_exception=True),
    ):
        trainer = runs.create_lightning_trainer(run, callbacks=[callback])
        with rejected(type(callback).__name__):
            trainer.fit(run.model, *runs.loaders())

    accelerator = DistributedAccelerator(algorithm="sgp", cpu=True)
    adamw, _ = run.model.optimizer_and_schedule()
    with rejected("no parameter of a prepared model"):
        accelerator.prepare(adamw)
    with mock.patch.object(adamw, "eval", print, create=True), rejected("eval()"):
        accelerator.prepare(run.model, adamw)
    optimizer = accelerator.prepare(adamw)
    with rejected("only on rank 0"):
        optimizer.load_state_dict(MPI.COMM_WORLD.bcast(optimizer.state_dict(), 1))
    with rejected("several optimizers"):
        accelerator.prepare(run.model.optimizer_and_schedule()[0])
    with rejected("saved with algorithm diloco"):
        accelerator.load_state(saved.folder / "0")
    accelerator.free_memory()


def misplaced_arguments_are_explained(_folder):
    parameters = inspect.signature(DistributedOptimizer).parameters.values()
    options = [each.name for each in parameters if each.kind is each.KEYWORD_ONLY]
    remedies = {name: f'settings={{"{name}": ' for name in (*options, "every")}
    remedies |= {"sampler": "balance=True", "shares": 'balance={"shares": '}
    for adapter in DistributedTrainer, DistributedStrategy, DistributedAccelerator:
        for name, remedy in remedies.items():
            with rejected(remedy):
                adapter(**{name: 1})
    with rejected("pass a timedelta"):
        DistributedStrategy(timeout=60)


def an_untested_major_version_is_reported_once(folder):
    create_trainer = partial(runs.create_trainer, Run(folder, "allreduce"))
    adapters = {
        "strategy.lightning": partial(DistributedStrategy, "allreduce"),
        "trainer.transformers": create_trainer,
    }
    for path, create in adapters.items():
        framework = pkgutil.resolve_name(f"dsgd_bench.pytorch.frameworks.{path}")
        tested = int(framework.__version__.partition(".")[0])
        for major in tested - 1, tested, tested + 1, 10 * tested:
            version = f"{major}.99.0rc1"
            with (
                mock.patch.object(framework, "__version__", version),
                printed_warnings() as lines,
            ):
                create()
                create()
            count = "".join(lines).count(f"{framework.__name__} {version} is untested")
            assert count == (major != tested and get_rank() == 0), lines


def remove_file(path):
    dist.barrier()
    path.unlink(missing_ok=True)


def a_missing_optimizer_state_is_reported(folder):
    runs.with_trainer(Run(folder, "allreduce"))
    last = folder / f"checkpoint-{runs.EPOCHS * runs.STEPS_PER_EPOCH}"

    def resume(checkpoint):
        trainer = runs.create_trainer(Run(folder, "allreduce"), save_strategy="no")
        with printed_warnings() as lines:
            trainer.train(checkpoint)
        return MPI.COMM_WORLD.bcast("".join(lines))

    remove_file(last / "optimizer.pt")
    with rejected("lacks optimizer.pt"):
        resume(str(last))
    assert f"{last} is incomplete" in resume(True)
    remove_file(last / "scheduler.pt")
    assert "start anew from the weights" in resume(True)

    accelerator = runs.create_accelerator(run := Run(folder / "own", "allreduce"))
    accelerator.prepare(run.model, *run.model.optimizer_and_schedule())
    accelerator.save_state(run.folder)
    for name in "scheduler.bin", "optimizer.bin":
        remove_file(run.folder / name)
        with rejected(f"lacks {name}"):
            accelerator.load_state(run.folder)
    accelerator.free_memory()


def signal_in_step(run, count):
    """Send SIGTERM to rank 1 alone, in its training forward pass `count`."""

    def hook(model, _inputs):
        if get_rank() == 1 and model.training and len(run.model.batches) == count:
            os.kill(os.getpid(), signal.SIGTERM)

    run.model.layers.register_forward_pre_hook(hook)
    return run


def a_signal_leads_to_one_checkpoint(folder):
    for algorithm in ("allreduce", "adpsgd"):
        run = signal_in_step(Run(folder / algorithm / "trainer", algorithm), 1)
        options = {"save_strategy": "no", "enable_jit_checkpoint": True}
        runs.create_trainer(run, **options).train()
        (saved,) = run.folder.glob("checkpoint-*")
        assert len(list(saved.glob("rng_state_*"))) == 2
        assert len(run.model.batches) < 12
        torch.distributed.barrier()
        (run.folder / "checkpoint-99").mkdir(exist_ok=True)  # as after a crash
        resumed = Run(run.folder, algorithm)
        runs.create_trainer(resumed, **options).train(True)
        assert len(run.model.batches) + len(resumed.model.batches) == 12

        run = signal_in_step(Run(folder / algorithm / "lightning", algorithm), 1)
        with pytest.raises(SystemExit):
            runs.create_lightning_trainer(run).fit(run.model, *runs.loaders())
        assert len(list(run.folder.glob("hpc_ckpt_*"))) == 1
        trainer = runs.create_lightning_trainer(resumed := Run(run.folder, algorithm))
        trainer.fit(resumed.model, *runs.loaders(), ckpt_path="hpc")
        assert len(run.model.batches) + len(resumed.model.batches) == 12

        run = Run(folder / algorithm / "own", algorithm, {"stop_signals": "SIGTERM"})
        accelerator = runs.create_accelerator(signal_in_step(run, 1))
        adamw = run.model.optimizer_and_schedule()[0]
        model, optimizer = accelerator.prepare(run.model, adamw)
        while not accelerator.should_stop:
            accelerator.backward(model(**next(iter(runs.loaders()[0])))["loss"])
            optimizer.step()
        for _ in range(2):
            accelerator.save_state(run.folder)
        accelerator.load_state(run.folder)
        assert is_common(torch.tensor(len(run.model.batches)))
        accelerator.free_memory()
        torch.distributed.barrier()
        os.truncate(run.folder / "optimizer.bin", 100)
        with rejected("optimizer.bin is cut short"):
            accelerator.load_state(run.folder)


def a_head_trains_on_a_bfloat16_base(folder):
    run = Run(folder, "sgp", model=Model().bfloat16())
    run.model.layers[:2].requires_grad_(requires_grad=False)
    run.model.layers[1] = torch.nn.Identity()
    run.model.layers.register_forward_pre_hook(lambda _, x: (x[0].float(),))
    before = weights(run.model.layers[2])
    options = {"precision": "bf16-mixed", "max_epochs": 1}
    runs.create_lightning_trainer(run, **options).fit(run.model, *runs.loaders())
    assert run.model.layers[0].weight.dtype == torch.bfloat16
    assert run.model.layers[2].weight.dtype == torch.float32
    assert not torch.equal(weights(run.model.layers[2]), before)


def fail_on_one_rank(out):
    """Raise in a training step of rank 1, which must end the job."""

    class Failing(Model):
        def training_step(self, batch):
            return super().training_step(batch) * (1 / (1 - get_rank()))

    runs.with_lightning(Run(out, *DILOCO, model=Failing()))


def metrics_of_a_training_step_make_no_rank_wait(folder):
    class GatheringTrainer(DistributedTrainer):
        def compute_loss(self, model, inputs, *args, **kwargs):
            gathered = self.accelerator.gather_for_metrics(torch.tensor(get_rank()))
            seen.add((model.training, *gathered.tolist()))
            return super().compute_loss(model, inputs, *args, **kwargs)

    for algorithm, in_step in {"adpsgd": [get_rank()] * 2, "allreduce": [0, 1]}.items():
        seen = set()
        run = Run(folder / algorithm, algorithm)
        runs.create_trainer(run, GatheringTrainer, save_strategy="no").train()
        assert seen == {(True, *in_step), (False, 0, 1)}

    class BalancedTrainer(GatheringTrainer):
        def __init__(self, **arguments):
            super().__init__(balance=True, **arguments)

    run = Run(folder / "balanced", "allreduce")
    with printed_warnings() as lines:
        runs.create_trainer(run, BalancedTrainer, save_strategy="no").train()
    assert "".join(lines).count("num_tokens are inexact") == (get_rank() == 0)


def released_checkpoints_resume(folder):
    stored = unpack("adapter-states-7fa615a9", folder / f"stored-{get_rank()}")
    for train in runs.FRAMEWORKS:
        earlier = stored / train.__name__
        resumed = Run(folder / train.__name__, *adapter_states.METHOD, earlier)
        train(resumed)
        expected = torch.load(earlier / adapter_states.FINAL_WEIGHTS)
        assert_close(weights(resumed.model), expected)


def gossip_raises_only_the_trainers_default_clipping(folder):
    def train(algorithm, threshold, **settings):
        run = Run(folder / algorithm, algorithm, settings)
        options = {"max_grad_norm": threshold, "save_strategy": "no"}
        runs.create_trainer(run, eval_strategy="no", **options).train()
        return weights(run.model)

    close = partial(torch.allclose, rtol=0, atol=1e-5)
    raised, unraised = train("sgp", 1.0), train("sgp", 1.0, max_grad_norm=1.0)
    assert close(raised, train("sgp", 2 * 2**0.5))
    assert close(unraised, train("sgp", 1.0 + 1e-9))
    assert not close(raised, unraised)
    assert close(train("allreduce", 1.0), train("allreduce", 1.0 + 1e-9))
