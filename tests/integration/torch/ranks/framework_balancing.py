"""Checks of ``balance`` in the adapters, which run on both ranks of one launch.

The scripts accumulate, clip and follow a schedule. They log after every step, and
evaluate and save after every `INTERVAL` steps, which is in mid-epoch.
"""

import os
import signal
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from unittest import mock

import accelerate
import lightning
import pytest
import torch
import torchmetrics
import transformers
from lightning.pytorch.callbacks import ModelCheckpoint
from lightning.pytorch.utilities.exceptions import SIGTERMException
from mpi4py import MPI
from torch.utils.data import ChainDataset, DataLoader, WeightedRandomSampler

from dsgd_bench.errors import ConfigError
from dsgd_bench.pytorch import BalancedSampler, get_rank
from dsgd_bench.pytorch.frameworks.accelerator import DistributedAccelerator
from dsgd_bench.pytorch.frameworks.strategy import DistributedStrategy
from dsgd_bench.pytorch.frameworks.trainer import DistributedTrainer
from dsgd_bench.pytorch.job import world
from dsgd_bench.tools.bench import torch_adapters, torch_balancing
from tests.integration.torch.ranks.framework_cases import assert_close, is_common
from tests.integration.torch.ranks.framework_runs import weights

SAMPLES, STEP_SAMPLES, STEPS, INTERVAL, MAX_NORM, DECAY = 92, 16, 12, 5, 0.5, 0.9
"""Two epochs of six steps, of which the last is short."""

POINTS = torch.arange(3.0 * SAMPLES, dtype=torch.float64).square().sin().view(-1, 3)
DATA = [
    {"index": i, "labels": x.cos().masked_fill(torch.arange(3) > i % 3, -100)}
    for i, x in enumerate(POINTS)
]
ORDERS = [
    torch.randperm(SAMPLES, generator=torch.Generator().manual_seed(epoch))
    for epoch in range(2)
]
GLOBAL_BATCHES = [b.tolist() for order in ORDERS for b in order.split(STEP_SAMPLES)]
WORLD = MPI.COMM_WORLD


def count_tokens(batch):
    return (batch["labels"] != -100).sum()


class Model(lightning.LightningModule):
    def __init__(self, run):
        super().__init__()
        torch.manual_seed(0)
        self.run, self.linear = run, torch.nn.Linear(3, 3).double()
        self.accepts_loss_kwargs = run.by_tokens

    def forward(self, index, labels, num_items_in_batch=None):
        if self.training:
            self.run.on_batch(self.run)
            self.run.samples += index.tolist()
        else:
            self.run.evaluated.append(weights(self))
        is_token = labels != -100
        total = (self.linear(POINTS[index]) - labels)[is_token].square().sum()
        terms = is_token.sum() if self.run.by_tokens else len(index)
        return {"loss": total / (num_items_in_batch or terms)}

    def training_step(self, batch):
        loss = self(**batch)["loss"]
        self.log("loss", loss, sync_dist=True, on_epoch=True, batch_size=1)
        return loss

    def validation_step(self, batch):
        self(**batch)

    def configure_optimizers(self):
        return [self.run.sgd], [{"scheduler": self.run.schedule, "interval": "step"}]


@dataclass
class Run:
    """The inputs of a script, and the record of this rank."""

    folder: Path
    algorithm: str
    balance: object = True
    passes: int = 2
    by_tokens: bool = False
    workers: int = 0
    max_steps: int = -1
    resume: int = 0
    on_batch: Callable = id
    on_step: Callable = id
    samples: list = field(default_factory=list)
    evaluated: list = field(default_factory=list)
    steps: list = field(default_factory=list)
    used: dict = field(default_factory=dict)

    def __post_init__(self):
        self.model, self.batch = Model(self), STEP_SAMPLES // 2 // self.passes
        self.sgd = torch.optim.SGD(self.model.parameters(), 0.1, momentum=0.5)
        self.schedule = torch.optim.lr_scheduler.ExponentialLR(self.sgd, DECAY)
        self.method = {"algorithm": self.algorithm, "balance": self.balance}
        self.loader = DataLoader(DATA, self.batch, True, num_workers=self.workers)

    def note_step(self, step):
        assert self.sgd.param_groups[0]["lr"] == pytest.approx(0.1 * DECAY**step)
        self.steps.append(step)
        self.used[step] = list(self.samples)
        self.on_step(self)


def with_trainer(run):
    class Steps(transformers.TrainerCallback):
        def on_step_end(self, _args, state, *_, **__):
            run.note_step(state.global_step)

    args = transformers.TrainingArguments(
        run.folder,
        use_cpu=True,
        seed=0,
        num_train_epochs=2,
        max_steps=run.max_steps,
        per_device_train_batch_size=run.batch,
        per_device_eval_batch_size=2,
        gradient_accumulation_steps=run.passes,
        dataloader_num_workers=run.workers,
        max_grad_norm=MAX_NORM,
        logging_steps=1,
        eval_strategy="steps",
        eval_steps=INTERVAL,
        save_steps=INTERVAL,
        disable_tqdm=True,
        enable_jit_checkpoint=True,
    )
    trainer = DistributedTrainer(
        run.model,
        args,
        train_dataset=DATA,
        eval_dataset=DATA[:4],
        optimizers=(run.sgd, run.schedule),
        callbacks=[Steps],
        **run.method,
    )
    trainer.remove_callback(transformers.PrinterCallback)
    trainer.train(str(run.folder / f"checkpoint-{run.resume}") if run.resume else None)
    run.losses = [each["loss"] for each in trainer.state.log_history if "loss" in each]
    assert run.resume or len(run.losses) == run.steps[-1]
    return trainer.state.log_history


def with_lightning(run):
    class Steps(lightning.Callback):
        def on_train_batch_end(self, trainer, _module, _outputs, _batch, index):
            if (index + 1) % run.passes == 0:
                run.note_step(trainer.global_step)

    os.environ.pop("PL_GLOBAL_SEED", None)
    saver = ModelCheckpoint(
        run.folder, "{step}", save_top_k=-1, every_n_train_steps=INTERVAL
    )
    trainer = lightning.Trainer(
        strategy=DistributedStrategy(**run.method),
        accelerator="cpu",
        max_epochs=2,
        max_steps=run.max_steps,
        accumulate_grad_batches=run.passes,
        gradient_clip_val=MAX_NORM,
        val_check_interval=INTERVAL * run.passes,
        check_val_every_n_epoch=None,
        callbacks=[Steps(), saver],
        num_sanity_val_steps=0,
        log_every_n_steps=1,
        enable_progress_bar=False,
        enable_model_summary=False,
        default_root_dir=run.folder,
    )
    path = run.folder / f"step={run.resume}.ckpt" if run.resume else None
    trainer.fit(run.model, run.loader, DataLoader(DATA[:4], 2), ckpt_path=path)


def with_accelerate(run):
    accelerator = DistributedAccelerator(
        cpu=True,
        gradient_accumulation_steps=run.passes,
        step_scheduler_with_optimizer=False,
        settings={"max_grad_norm": MAX_NORM},
        **run.method,
    )
    validation, loader = accelerator.prepare(DataLoader(DATA[:4], 2), run.loader)
    model, optimizer, schedule = accelerator.prepare(run.model, run.sgd, run.schedule)
    if step := run.resume:
        accelerator.load_state(run.folder / str(step))
    first, skipped = divmod(step * run.passes, len(loader))
    rest = accelerator.skip_first_batches(loader, skipped) if step else loader
    for batch in (b for each in [rest, loader][: 2 - first] for b in each):
        with accelerator.accumulate(model.train()):
            accelerator.backward(model(**batch)["loss"])
            optimizer.step()
            optimizer.zero_grad()
        assert set(accelerator.gather(batch["index"]).tolist()) <= {
            *GLOBAL_BATCHES[step]
        }
        if accelerator.sync_gradients:
            schedule.step()
            run.note_step(step := step + 1)
            for held_out in validation if step % INTERVAL == 0 else ():
                model.eval()(**held_out)
                accelerator.save_state(run.folder / str(step))
    accelerator.free_memory()


SCRIPTS = with_trainer, with_lightning, with_accelerate


def in_one_process(by_tokens):
    """Return the weights and the losses of plain PyTorch on the global batches."""
    run, losses = Run(None, "", by_tokens=by_tokens), []
    for batch in DataLoader(DATA, batch_sampler=GLOBAL_BATCHES):
        run.sgd.zero_grad()
        (loss := run.model(**batch)["loss"]).backward()
        gradients = [p.grad for p in run.model.parameters()]
        norm = torch.nn.utils.get_total_norm(gradients)
        for gradient in gradients:  # clip_grad_norm_ would add 1e-6 to the norm
            gradient.mul_(min(1.0, MAX_NORM / norm))
        run.sgd.step()
        run.schedule.step()
        losses.append(loss.item())
    return weights(run.model), losses


def assert_covered(samples, steps=STEPS):
    expected = [index for batch in GLOBAL_BATCHES[:steps] for index in batch]
    assert sorted(WORLD.allreduce(samples)) == sorted(expected)


def stall(until):
    """Return hooks that keep rank 0 in its first batch until rank 1 ends a step."""

    def on_batch(run):
        if get_rank() == 0 and not run.samples:
            WORLD.recv(source=1)

    def on_step(run):
        if get_rank() == 1 and run.steps[-1] == until:
            WORLD.send(None, 0)

    return {"on_batch": on_batch, "on_step": on_step}


def the_trainers_metrics_do_not_depend_on_the_shares(folder):
    """The third step is not logged, and reaches only ``train_loss``."""

    def train(shares):
        run = Run(folder, "allreduce", {"shares": shares})
        args = transformers.TrainingArguments(
            folder, use_cpu=True, max_steps=3, logging_steps=2, save_strategy="no"
        )
        trainer = DistributedTrainer(run.model, args, train_dataset=DATA, **run.method)
        loss, logged = trainer.train().training_loss, trainer.state.log_history[0]
        return loss, logged["loss"], logged["grad_norm"]

    assert train([1, 7]) == pytest.approx(train([1, 1]), rel=1e-5)


def balanced_allreduce_equals_one_process(folder):
    for by_tokens in (False, True):
        expected, losses = in_one_process(by_tokens)
        for train in SCRIPTS:
            balance, passes = {"shares": [1, 3]}, 2
            if by_tokens and train is not with_trainer:
                balance["weight"], passes = count_tokens, 1
            path = folder / f"{train.__name__}-{by_tokens}"
            for resume in (0,) if by_tokens else (0, INTERVAL, 2 * INTERVAL):
                run = Run(path, "allreduce", balance, passes, by_tokens, resume=resume)
                train(run)
                assert len(run.used[resume + 1]) < 8 or get_rank() == 1
                assert_close(weights(run.model), expected, atol=1e-10)
                if train is with_trainer:
                    assert run.losses == pytest.approx(losses, rel=1e-5)


def trainer_evaluates_over_the_tokens_of_all_ranks(folder):
    for method in (("allreduce", True), ("adpsgd", False)):
        run = Run(folder / method[0], *method, by_tokens=True, max_steps=INTERVAL)
        logged = [log["eval_loss"] for log in with_trainer(run) if "eval_loss" in log]
        expected = run.model(**next(iter(DataLoader(DATA, 4))))["loss"].item()
        assert logged == pytest.approx([expected], rel=1e-5)


def check_global_progress(train, folder, algorithm, **options):
    claims = algorithm not in ("diloco", "osgp") and train is not with_accelerate
    run = Run(folder, algorithm, **options, **stall(INTERVAL) if claims else {})
    train(run)
    assert run.steps == list(range(1, STEPS + 1))
    assert len(run.evaluated) >= 2
    assert is_common(torch.stack(run.evaluated))
    assert_covered(run.samples)
    if not run.workers:
        assert_covered(run.used[INTERVAL], INTERVAL)
        assert not claims or len(run.used[INTERVAL]) == (8, 72)[get_rank()]
    for step in (2 * INTERVAL, INTERVAL):  # a resumed run replaces later checkpoints
        train(resumed := Run(folder, algorithm, resume=step, **options))
        assert resumed.steps == run.steps[step:]
        assert_covered(run.used[step] + resumed.samples)


def frameworks_follow_global_progress_past_a_stalled_rank(folder):
    for train in SCRIPTS:
        check_global_progress(train, folder / train.__name__, "adpsgd")


def balance_works_with_loader_processes_and_other_algorithms(folder):
    for train in SCRIPTS:
        path = folder / train.__name__
        check_global_progress(train, path / "dasgd", "dasgd", workers=1, passes=1)
        check_global_progress(train, path / "diloco", "diloco")
        check_global_progress(train, path / "osgp", "osgp")


def a_rank_without_a_batch_evaluates_and_saves(folder):
    """An epoch has three batches, so its second global step has only one."""
    with mock.patch.dict(globals(), DATA=DATA[:24], INTERVAL=1):
        for train in SCRIPTS[:2]:
            for resume, samples in (0, 48), (3, 8), (1, 32):
                train(run := Run(folder / train.__name__, "adpsgd", resume=resume))
                assert run.steps == list(range(resume + 1, 5))
                assert WORLD.allreduce(len(run.samples)) == samples


def lightnings_epoch_metrics_count_every_sample_once(folder):
    """The ranks' counts differ, and step 2 leaves only one batch of 3 samples."""

    class Logging(Model):
        def __init__(self, run):
            super().__init__(run)
            self.total = torchmetrics.SumMetric()

        def training_step(self, batch):
            index = batch["index"].float()
            options = {"sync_dist": True, "on_epoch": True, "batch_size": len(index)}
            self.log("mean", index.mean(), **options)
            self.log("sum", index.sum(), reduce_fx="sum", **options)
            self.log("min", index.min(), reduce_fx="min", **options)
            self.total(index)
            self.log("total", self.total, on_epoch=True)
            return self(**batch)["loss"]

        def on_train_batch_end(self, *_):
            self.log("constant", 7.0, sync_dist=True, on_epoch=True, batch_size=1)

        def on_train_epoch_end(self):
            self.logged = dict(self.trainer.callback_metrics)

    for algorithm, path in ("allreduce", None), ("adpsgd", None), ("adpsgd", "step=2"):
        run = Run(folder / algorithm, algorithm, {"shares": [1, 3]})
        model = Logging(run)
        run.sgd.param_groups[0]["params"] = list(model.parameters())
        saver = ModelCheckpoint(
            run.folder, "{step}", save_top_k=-1, every_n_train_steps=2
        )
        lightning.Trainer(
            strategy=DistributedStrategy(**run.method),
            accelerator="cpu",
            max_epochs=1,
            accumulate_grad_batches=run.passes,
            callbacks=[saver],
            default_root_dir=run.folder,
        ).fit(
            model,
            DataLoader(DATA[:35], run.batch),
            ckpt_path=path and run.folder / f"{path}.ckpt",
        )
        used = WORLD.allreduce(run.samples)
        assert len(used) == (3 if path else 35)
        expected = {"mean": sum(used) / len(used), "sum": sum(used), "min": min(used)}
        for name, value in (expected | {"total": sum(used), "constant": 7}).items():
            assert model.logged[f"{name}_epoch"].item() == pytest.approx(value), name


def trainer_logs_the_mean_loss_of_a_model_that_ignores_the_token_count(folder):
    """Without ``balance``, Trainer would multiply this loss by the number of ranks."""

    class Ignoring(Model):
        def forward(self, index, labels, **_):
            return super().forward(index, labels)

    expected, losses = in_one_process(by_tokens=True)
    run = Run(folder, "allreduce", {"shares": [1, 3]}, passes=1, by_tokens=True)
    run.model.__class__ = Ignoring
    with_trainer(run)
    assert run.losses == pytest.approx(losses, rel=1e-5)
    assert_close(weights(run.model), expected, atol=1e-10)


def claiming_ranks_stop_at_the_same_step(folder):
    def send_signal(run):
        if get_rank() == 1 and run.steps[-1] == 2:
            os.kill(os.getpid(), signal.SIGTERM)
        stall(2)["on_step"](run)

    for train in SCRIPTS[:2]:
        path = folder / train.__name__
        train(run := Run(path / "limit", "adpsgd", max_steps=9, **stall(3)))
        assert run.steps[-1] == 9
        assert_covered(run.samples, 9)
        run = Run(path / "signal", "adpsgd", **stall(2) | {"on_step": send_signal})
        with suppress(SIGTERMException):
            train(run)
        assert len(set(WORLD.allgather(run.steps[-1]))) == 1
        assert run.steps[-1] < STEPS
        assert_covered(run.samples, run.steps[-1])


def a_balanced_epoch_continues_after_unfreezing(folder):
    def unfreeze(run):
        run.model.linear.bias.requires_grad_(run.steps[-1] >= 3)

    for train in SCRIPTS:
        run = Run(folder / train.__name__, "adpsgd", on_step=unfreeze)
        frozen = run.model.linear.bias.requires_grad_(False).clone()
        train(run)
        assert_covered(run.samples)
        assert not torch.equal(run.model.linear.bias, frozen)


def balance_can_be_switched_at_a_checkpoint(folder):
    for algorithm in ("allreduce", "adpsgd"):
        for balance in (False, True):
            path = folder / f"{algorithm}-{balance}"
            with_trainer(run := Run(path, algorithm, balance, max_steps=10))
            run = Run(path, algorithm, not balance, resume=10, max_steps=11)
            with_trainer(run)
            assert sorted(WORLD.allreduce(run.samples)) == sorted(GLOBAL_BATCHES[10])


def lightning_balances_short_reloaded_and_manual_epochs(folder):
    class Estimating(Model):
        def configure_optimizers(self):
            assert self.trainer.estimated_stepping_batches == 8
            return super().configure_optimizers()

    class Manual(Model):
        automatic_optimization = False

        def training_step(self, batch):
            self.optimizers().zero_grad()
            self.manual_backward(super().training_step(batch))
            self.optimizers().step()

    def fit(kind, path=None):
        run = Run(folder / kind.__name__, "adpsgd", passes=1)
        run.model.__class__ = kind
        lightning.Trainer(
            strategy=DistributedStrategy(**run.method),
            accelerator="cpu",
            max_epochs=2,
            limit_train_batches=4,
            reload_dataloaders_every_n_epochs=1,
            callbacks=[ModelCheckpoint(run.folder, "{epoch}", save_top_k=-1)],
            default_root_dir=run.folder,
        ).fit(run.model, run.loader, ckpt_path=path and run.folder / path)
        return sorted(WORLD.allreduce(run.samples))

    os.environ.pop("PL_GLOBAL_SEED", None)
    first, second = (order[: 4 * STEP_SAMPLES].tolist() for order in ORDERS)
    for kind in (Estimating, Manual):
        assert fit(kind) == sorted(first + second)
        assert fit(kind, "epoch=0.ckpt") == sorted(second)


def what_cannot_be_balanced_is_rejected(folder):
    for balance in ("yes", {"batch": 3}, {"weight": 3}):
        with pytest.raises(ConfigError, match="balance is"):
            DistributedStrategy(balance=balance)
    weighted = WeightedRandomSampler([1] * SAMPLES, SAMPLES)
    loaders = {
        "iterable data set": DataLoader(ChainDataset([]), 2),
        "has a WeightedRandomSampler": DataLoader(DATA, 2, sampler=weighted),
        "plain DataLoader": DataLoader(DATA, batch_sampler=BalancedSampler(DATA, 2)),
        "has 1 samples": DataLoader(DATA[:1], 2, True),
        "length of the data set": DataLoader(DATA[get_rank() :], 2, True),
    }
    for train in SCRIPTS[1:]:
        for message, loader in loaders.items():
            run = Run(folder, "adpsgd")
            run.loader = loader
            with pytest.raises(ConfigError, match=message):
                train(run)
    with pytest.raises(ConfigError, match="cannot hold a global batch"):
        with_trainer(Run(folder, "allreduce", {"max_batch_size": 3}))
    run = Run(folder, "allreduce")
    accelerator = DistributedAccelerator(cpu=True, **run.method)
    model, optimizer = accelerator.prepare(run.model, run.sgd)
    with pytest.raises(ConfigError, match="does not train on the loader"):
        accelerator.backward(model(**next(iter(run.loader)))["loss"])
    loader = accelerator.prepare(run.loader)
    accelerator.backward(model(**next(iter(loader)))["loss"])
    optimizer.step()
    with pytest.raises(ConfigError, match="call the method"):
        next(iter(accelerate.skip_first_batches(loader, 1)))
    accelerator.free_memory()


def the_benchmark_trains_on_all_samples_in_each_framework(_folder):
    for loop in torch_adapters.SCRIPTS:
        lines = torch_balancing.compare_epochs(
            world.connect(), loop, ["adpsgd"], 3, 1e-3
        )
        rows = [line.split()[:3] for line in lines[2:4]]
        assert rows == [["adpsgd", "balanced", "192"], ["ddp", "equal", "64"]], lines
