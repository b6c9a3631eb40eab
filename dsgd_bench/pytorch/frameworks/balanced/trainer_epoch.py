"""An epoch of Hugging Face's Trainer in global steps.

Under ``allreduce``, the updates equal those without balancing. The exception is a model
that accepts ``num_items_in_batch`` but ignores it, such as
``BertForTokenClassification``: Trainer multiplies its loss by the number of ranks, and
balancing does not.
"""

from typing import Any

import torch
from torch.optim.lr_scheduler import ReduceLROnPlateau
from transformers.optimization import GreedyLR

from dsgd_bench.pytorch.frameworks import local_metrics
from dsgd_bench.pytorch.frameworks.balanced.global_steps import GlobalSteps


class ClaimedEpoch:
    """Replaces ``Trainer._run_epoch``, whose keyword arguments are `arguments`."""

    def __init__(self, trainer: Any, arguments: dict[str, Any]) -> None:
        self._trainer, self._arguments = trainer, arguments
        self._model, self._managed = arguments["model"], trainer.accelerator._managed
        self._batches: list[Any] = []
        self._loss: Any = None
        self._norm: Any = None
        self._rate: float | None = None

    def run(self, first: int) -> None:
        """Train from the global step `first` of the epoch."""
        trainer, state, given = self._trainer, self._trainer.state, self._arguments
        length = given["num_update_steps_per_epoch"]
        stop = min(length, first + state.max_steps - state.global_step)
        steps = GlobalSteps(self._managed, given["train_dataloader"], stop)
        if given["epoch"] == given["epochs_trained"]:
            trainer._load_rng_state(given["resume_from_checkpoint"])
        for step in range(first, stop):
            self._notify("on_step_begin")
            with self._managed.global_step():
                losses = [self._train(batches) for batches in steps.own_steps(step)]
            self._count_step(losses)
            state.epoch = given["epoch"] + (step + 1) / length
            self._notify("on_step_end")
            self._log_save_evaluate()
            control = trainer.control
            if control.should_epoch_stop or control.should_training_stop:
                break
        self._notify("on_epoch_end")
        self._log_save_evaluate()

    def _notify(self, event: str) -> None:
        trainer = self._trainer
        notify = getattr(trainer.callback_handler, event)
        trainer.control = notify(trainer.args, trainer.state, trainer.control)

    def _train(self, batches: list[Any]) -> Any:
        """Take one optimizer step, and return its loss."""
        trainer, model, args = self._trainer, self._model, self._trainer.args
        batches, terms = trainer.get_batch_samples(
            iter(batches), len(batches), args.device
        )
        trainer.current_gradient_accumulation_steps = len(batches)
        self._batches, loss = batches, 0.0
        for count, inputs in enumerate(batches, 1):
            trainer.accelerator.sync_gradients = count == len(batches)
            loss += trainer.training_step(model, inputs, terms)
            trainer.current_flos += float(trainer.floating_point_ops(inputs))
            if count < len(batches):
                self._notify("on_substep_end")
        norm = trainer._clip_grad_norm(model) if args.max_grad_norm > 0 else None
        self._norm = trainer._get_grad_norm(model, grad_norm=norm)
        self._notify("on_pre_optimizer_step")
        trainer.optimizer.step()
        self._notify("on_optimizer_step")
        model.zero_grad()
        return loss

    def _count_step(self, losses: list[torch.Tensor]) -> None:
        """Advance the counters; this rank's latest step represents those of all."""
        trainer = self._trainer
        if trainer.args.logging_nan_inf_filter:
            losses = [loss for loss in losses if loss.isfinite()]
        if losses:
            self._loss = sum(losses) / len(losses)
        if self._loss is None:
            trainer._globalstep_last_logged += 1  # the step is left out of the mean
        else:
            trainer._tr_loss += self._loss
        with local_metrics.without_gathering(trainer.accelerator):
            for inputs in self._batches:
                trainer._track_num_input_tokens(inputs)
        # Trainer resets the count to an int, but all ranks must gather the same type.
        trainer.current_flos = float(trainer.current_flos)
        self._rate = trainer._get_learning_rate()
        if not isinstance(trainer.lr_scheduler, ReduceLROnPlateau | GreedyLR):
            trainer.lr_scheduler.step()
        trainer.state.global_step += 1

    def _log_save_evaluate(self) -> None:
        trainer, given = self._trainer, self._arguments
        if trainer.control.should_log:
            self._log()
        names = "model", "trial", "epoch", "ignore_keys_for_eval", "start_time"
        trainer._maybe_log_save_evaluate(
            trainer._tr_loss, self._norm, *(given[name] for name in names), self._rate
        )

    def _log(self) -> None:
        """Log this rank's loss, where Trainer would wait for those of all ranks."""
        trainer = self._trainer
        steps = trainer.state.global_step - trainer._globalstep_last_logged
        if steps <= 0:
            return
        total = trainer._tr_loss.item()
        trainer._tr_loss.zero_()
        trainer._total_loss_scalar += total
        trainer._globalstep_last_logged += steps
        logs = {"loss": total / steps}
        if self._norm is not None:
            logs["grad_norm"] = float(self._norm)
        trainer.log(logs | {"learning_rate": self._rate}, self._arguments["start_time"])
