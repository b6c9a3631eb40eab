"""One small training run, written for each framework and as a plain loop.

Every run has gradient accumulation, clipping, a schedule, and an evaluation and a
checkpoint after each epoch. The model records what it sees, from which the plain loop
repeats the run.
"""

from dataclasses import dataclass, field
from pathlib import Path

import lightning
import torch
import transformers
from accelerate.utils import DataLoaderConfiguration
from lightning.pytorch.callbacks import ModelCheckpoint
from safetensors.torch import load_file
from torch.utils.data import DataLoader

from dsgd_bench.pytorch import DistributedOptimizer, get_rank
from dsgd_bench.pytorch.frameworks.accelerator import DistributedAccelerator
from dsgd_bench.pytorch.frameworks.strategy import DistributedStrategy
from dsgd_bench.pytorch.frameworks.trainer import DistributedTrainer

BATCH, ACCUMULATION, STEPS_PER_EPOCH, EPOCHS, MAX_NORM = 3, 2, 2, 3, 0.5
SAMPLES = 2 * BATCH * ACCUMULATION * STEPS_PER_EPOCH
POINTS = torch.arange(4.0 * SAMPLES, dtype=torch.float64).square().sin().view(-1, 4)
DATA = [{"x": point[:3], "labels": 3 * point[3]} for point in POINTS]
CLIP_THE_MEAN = "allreduce", "allreduce-bucketed", "odsgd-colocated"


def weights(tensors):
    """Return a model, or its state dictionary, as one vector."""
    if isinstance(tensors, torch.nn.Module):
        tensors = dict([*tensors.named_parameters(), *tensors.named_buffers()])
    return torch.cat([tensors[k].detach().double().flatten() for k in sorted(tensors)])


class Model(lightning.LightningModule):
    """A model whose initial weights differ between the ranks."""

    def __init__(self):
        super().__init__()
        torch.manual_seed(get_rank())
        linear, norm = torch.nn.Linear(3, 4, bias=False), torch.nn.BatchNorm1d(4)
        self.layers = torch.nn.Sequential(linear, norm, torch.nn.Linear(4, 1)).double()
        self.batches, self.evaluated = [], []

    def forward(self, x, labels):
        if self.training:
            self.batches.append({"x": x, "labels": labels})
        else:
            self.evaluated.append(weights(self))
        return {"loss": (self.layers(x).squeeze(1) - labels).square().mean()}

    def training_step(self, batch):
        return self(**batch)["loss"]

    def validation_step(self, batch):
        self.log("loss", self(**batch)["loss"], sync_dist=True, batch_size=1)

    def optimizer_and_schedule(self):
        adamw = torch.optim.AdamW(self.parameters(), 0.05)
        return adamw, torch.optim.lr_scheduler.ExponentialLR(adamw, 0.9)

    def configure_optimizers(self):
        adamw, schedule = self.optimizer_and_schedule()
        return [adamw], [{"scheduler": schedule, "interval": "step"}]


@dataclass
class Run:
    """The inputs of a run; `resume` is the folder of a run to resume after epoch 1."""

    folder: Path
    algorithm: str
    settings: dict = field(default_factory=dict)
    resume: Path | None = None
    model: Model = field(default_factory=Model)
    device: str = "cpu"

    @property
    def method(self):
        return {"algorithm": self.algorithm, "settings": self.settings}


def create_trainer(run, kind=DistributedTrainer, **options):
    defaults = {
        "use_cpu": run.device == "cpu",
        "num_train_epochs": EPOCHS,
        "per_device_train_batch_size": BATCH,
        "gradient_accumulation_steps": ACCUMULATION,
        "max_grad_norm": MAX_NORM,
        "eval_strategy": "epoch",
        "save_strategy": "epoch",
        "disable_tqdm": True,
    }
    trainer = kind(
        model=run.model,
        args=transformers.TrainingArguments(run.folder, **defaults | options),
        train_dataset=DATA,
        eval_dataset=DATA[:4],
        optimizers=run.model.optimizer_and_schedule(),
        **run.method if issubclass(kind, DistributedTrainer) else {},
    )
    trainer.remove_callback(transformers.PrinterCallback)
    return trainer


def with_trainer(run):
    """Train, and return the weights in each epoch's checkpoint; so do the next two."""
    first = run.resume and str(run.resume / f"checkpoint-{STEPS_PER_EPOCH}")
    create_trainer(run).train(first)
    torch.distributed.barrier()
    return [load_file(p) for p in sorted(run.folder.glob("*/model.safetensors"))]


def create_lightning_trainer(run, **options):
    defaults = {
        "max_epochs": EPOCHS,
        "accumulate_grad_batches": ACCUMULATION,
        "gradient_clip_val": MAX_NORM,
        "callbacks": [ModelCheckpoint(run.folder, "{epoch}", save_top_k=-1)],
        "num_sanity_val_steps": 0,
        "logger": False,
        "enable_progress_bar": False,
        "enable_model_summary": False,
        "accelerator": run.device,
        "devices": "auto" if run.device == "cpu" else 2,
        "default_root_dir": run.folder,
    }
    strategy = DistributedStrategy(**run.method)
    return lightning.Trainer(strategy=strategy, **defaults | options)


def loaders():
    return DataLoader(DATA, BATCH), DataLoader(DATA[:4], 2)


def with_lightning(run):
    first = run.resume and run.resume / "epoch=0.ckpt"
    create_lightning_trainer(run).fit(run.model, *loaders(), ckpt_path=first)
    paths = sorted(run.folder.glob("*.ckpt"))
    return [torch.load(path, "cpu")["state_dict"] for path in paths]


def create_accelerator(run, *, even_batches=True):
    return DistributedAccelerator(
        cpu=run.device == "cpu",
        gradient_accumulation_steps=ACCUMULATION,
        step_scheduler_with_optimizer=False,
        dataloader_config=DataLoaderConfiguration(even_batches=even_batches),
        **run.method,
    )


def accelerate_epoch(accelerator, model, optimizer, loader, schedule=None):
    model.train()
    for batch in loader:
        with accelerator.accumulate(model):
            accelerator.backward(model(**batch)["loss"])
            if accelerator.sync_gradients:
                accelerator.clip_grad_norm_(model.parameters(), MAX_NORM)
            optimizer.step()
            optimizer.zero_grad()
            if schedule and accelerator.sync_gradients:
                schedule.step()


def with_accelerate(run):
    accelerator = create_accelerator(run)
    optimizer, schedule, model, training, validation = accelerator.prepare(
        *run.model.optimizer_and_schedule(), run.model, *loaders()
    )
    if run.resume:
        accelerator.load_state(run.resume / "0")
    for epoch in range(bool(run.resume), EPOCHS):
        accelerate_epoch(accelerator, model, optimizer, training, schedule)
        model.eval()
        for batch in validation:
            with torch.set_grad_enabled(epoch == 1):  # some scripts lack no_grad()
                model(**batch)
        accelerator.save_state(run.folder / str(epoch))
    accelerator.free_memory()
    return [load_file(p) for p in sorted(run.folder.glob("*/model.safetensors"))]


FRAMEWORKS = with_trainer, with_lightning, with_accelerate


def with_plain_loop(run):
    """Repeat a run on its batches; return the averaged model after each epoch."""
    model, averages = Model(), []
    adamw, schedule = model.optimizer_and_schedule()
    settings = run.settings | {"max_grad_norm": 0.0}
    if clips_mean := run.algorithm in CLIP_THE_MEAN:  # as under DDP
        settings["max_grad_norm"] = MAX_NORM
    with DistributedOptimizer(model, adamw, run.algorithm, **settings) as optimizer:
        for count, batch in enumerate(run.model.batches, 1):
            (model(**batch)["loss"] / ACCUMULATION).backward()
            if count % ACCUMULATION == 0:
                if not clips_mean:
                    torch.nn.utils.clip_grad_norm_(model.parameters(), MAX_NORM)
                optimizer.step()
                optimizer.zero_grad()
                schedule.step()
            if count % (ACCUMULATION * STEPS_PER_EPOCH) == 0:
                with optimizer.averaged():
                    averages.append(weights(model))
    return averages
