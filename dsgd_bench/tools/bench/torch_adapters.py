"""The epoch of ``bench loop --case balanced`` as a script for each framework.

Each script has the framework's defaults, logs every tenth step, and neither evaluates
nor saves. Without an algorithm it is the framework's own run with DDP.
"""

import logging
import warnings
from tempfile import TemporaryDirectory
from typing import Any

from torch.utils.data import DataLoader, default_collate

from dsgd_bench.pytorch.job import world
from dsgd_bench.tools.bench.torch_loops import make_sgd

LOGGING_STEPS = 10


def with_trainer(model: Any, data: Any, batch: int, algorithm: str | None) -> None:
    """Train for an epoch with Hugging Face's Trainer."""
    from transformers import PrinterCallback, Trainer, TrainingArguments

    from dsgd_bench.pytorch.frameworks.trainer import DistributedTrainer

    with TemporaryDirectory() as folder:
        args = TrainingArguments(
            folder,
            use_cpu=True,
            num_train_epochs=1,
            per_device_train_batch_size=batch,
            logging_steps=LOGGING_STEPS,
            save_strategy="no",
            disable_tqdm=True,
            ddp_find_unused_parameters=False,
        )
        method = {"algorithm": algorithm, "balance": True} if algorithm else {}
        kind: Any = DistributedTrainer if algorithm else Trainer
        trainer = kind(
            model,
            args,
            data_collator=lambda samples: {"x": default_collate(samples)[0]},
            train_dataset=data,
            optimizers=(make_sgd(model), None),
            **method,
        )
        trainer.remove_callback(PrinterCallback)
        trainer.train()


def with_lightning(model: Any, data: Any, batch: int, algorithm: str | None) -> None:
    """Train for an epoch with Lightning."""
    from lightning.pytorch import LightningModule, Trainer
    from lightning.pytorch.strategies import DDPStrategy

    from dsgd_bench.pytorch.frameworks import strategy

    class Module(LightningModule):
        def training_step(self, batch: Any) -> Any:
            self.log("loss", loss := model(*batch)["loss"])
            return loss

        def configure_optimizers(self) -> Any:
            return make_sgd(model)

    module, nodes = Module(), world.node_sizes()
    module.add_module("model", model)
    ddp = DDPStrategy(cluster_environment=strategy._MpiEnvironment())
    chosen = strategy.DistributedStrategy(algorithm, balance=True) if algorithm else ddp
    for name in ("lightning.pytorch", "lightning.fabric"):
        logging.getLogger(name).setLevel(logging.ERROR)
    with TemporaryDirectory() as folder, warnings.catch_warnings(action="ignore"):
        Trainer(
            strategy=chosen,
            accelerator="cpu",
            devices=min(nodes),
            num_nodes=len(nodes),
            max_epochs=1,
            log_every_n_steps=LOGGING_STEPS,
            default_root_dir=folder,
            enable_checkpointing=False,
            enable_progress_bar=False,
            enable_model_summary=False,
        ).fit(module, DataLoader(data, batch, shuffle=True))


def with_accelerate(model: Any, data: Any, batch: int, algorithm: str | None) -> None:
    """Train for an epoch with Accelerate."""
    from accelerate import Accelerator

    from dsgd_bench.pytorch.frameworks.accelerator import DistributedAccelerator

    method = {"algorithm": algorithm, "balance": True} if algorithm else {}
    kind: Any = DistributedAccelerator if algorithm else Accelerator
    accelerator = kind(cpu=True, **method)
    model, optimizer, loader = accelerator.prepare(
        model, make_sgd(model), DataLoader(data, batch, shuffle=True)
    )
    for step, (x,) in enumerate(loader, 1):
        accelerator.backward(loss := model(x)["loss"])
        optimizer.step()
        optimizer.zero_grad()
        if not step % LOGGING_STEPS:
            accelerator.log({"loss": accelerator.gather_for_metrics(loss).mean()})
    accelerator.free_memory()


SCRIPTS = {
    "trainer": with_trainer,
    "lightning": with_lightning,
    "accelerate": with_accelerate,
}
