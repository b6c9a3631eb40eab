"""An Accelerate `Accelerator` without DDP, on which two of the adapters build."""

import math
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import torch
from accelerate import Accelerator
from accelerate.optimizer import AcceleratedOptimizer
from accelerate.utils import gather, recursively_apply
from torch.optim import Optimizer

from dsgd_bench.errors import ConfigError
from dsgd_bench.pytorch.balancing.sampler import BalancedSampler
from dsgd_bench.pytorch.frameworks import precision, unsupported
from dsgd_bench.pytorch.frameworks.balanced.loaders import Balance, reject_own_sampler
from dsgd_bench.pytorch.frameworks.managed import ManagedOptimizer, Method


class PreparedOptimizer(AcceleratedOptimizer):
    """Accelerate's wrapper around a `ManagedOptimizer`."""

    @property
    def step_was_skipped(self) -> bool:
        """Whether an overflow skipped the step, which Accelerate cannot see."""
        return bool(self.optimizer.was_skipped)


class ReplicaAccelerator(Accelerator):
    """Prepares a model without DDP, and an optimizer as a `ManagedOptimizer`."""

    _method: Method
    _remedy: str
    _managed: ManagedOptimizer | None = None

    def prepare_model(
        self,
        model: torch.nn.Module,
        device_placement: bool | None = None,
        evaluation_mode: bool = False,  # noqa: ARG002 (it only disables DDP)
    ) -> Any:
        """Move, autocast and compile the model as configured."""
        unsupported.check_model(model)
        return super().prepare_model(model, device_placement, evaluation_mode=True)

    def prepare_data_loader(self, data_loader: Any, *args: Any, **kwargs: Any) -> Any:
        """Give every rank an equal part of the batches."""
        reject_own_sampler(data_loader)
        prepared = super().prepare_data_loader(data_loader, *args, **kwargs)
        if prepared is not data_loader:
            prepared._unprepared = data_loader
        return prepared

    def _create_sampler(
        self, balance: Balance, loader: Any, seed: int, passes: int
    ) -> BalancedSampler:
        for name in ("dispatch_batches", "split_batches", "use_stateful_dataloader"):
            if getattr(self, name):
                raise ConfigError(
                    "balance divides the batches and saves its position by itself: "
                    f"remove {name}, and give the batch size per rank"
                )
        return balance.create_sampler(loader, seed=seed, accumulation_steps=passes)

    def prepare_optimizer(
        self, optimizer: Optimizer, device_placement: bool | None = None
    ) -> Any:
        """Wrap the optimizer of the prepared models."""
        if isinstance(optimizer, PreparedOptimizer):
            return super().prepare_optimizer(optimizer, device_placement)
        if self._managed is not None and self._managed.is_running:
            raise unsupported.second_optimizer_error()
        models = [getattr(m, "_orig_mod", m) for m in self._trained_models(optimizer)]
        model = models[0] if len(models) == 1 else torch.nn.ModuleList(models)
        if self.native_amp:
            precision.upcast_trainable(model)
        managed = ManagedOptimizer(model, optimizer, self._method, self._remedy)
        if optimizer.state:  # this moves the state to the devices of the parameters
            optimizer.load_state_dict(optimizer.state_dict())
        self._managed = managed
        prepared = PreparedOptimizer(managed, False, self.scaler)
        prepared._is_accelerate_prepared = True
        return super().prepare_optimizer(prepared)

    def _trained_models(self, optimizer: Optimizer) -> list[torch.nn.Module]:
        trained = {id(p) for group in optimizer.param_groups for p in group["params"]}
        models = [
            model
            for model in self._models
            if not trained.isdisjoint(map(id, model.parameters()))
        ]
        if not models:
            raise ConfigError(
                "the optimizer has no parameter of a prepared model: pass the model to "
                "prepare() together with its optimizer, or before it"
            )
        return models

    def backward(self, loss: torch.Tensor, **kwargs: Any) -> None:
        """Compute the gradients, and note the loss for the step."""
        super().backward(loss, **kwargs)
        if (managed := self._managed) is not None and loss.numel() == 1:
            share = loss.detach() / self.gradient_accumulation_steps
            managed.loss = share if managed.loss is None else managed.loss + share

    def clip_grad_norm_(
        self, parameters: Any, max_norm: float, norm_type: float = 2
    ) -> Any:
        """Return the norm of this rank's gradient; clip unless the optimizer does."""
        managed = self._managed
        is_single = isinstance(parameters, torch.Tensor)
        parameters = [parameters] if is_single else list(parameters)
        if managed is not None and (
            managed.clips
            or (norm_type == 2 and managed.clip_next_step(parameters, max_norm))
        ):
            max_norm = math.inf
        return super().clip_grad_norm_(parameters, max_norm, norm_type)

    def gather(self, tensor: Any) -> Any:
        """Concatenate the ranks' tensors, whose lengths may differ with ``balance``."""
        is_even = hasattr(self.gradient_state.active_dataloader, "_unprepared")
        if is_even or self._method.balance is None:
            return super().gather(tensor)
        with self._untimed():
            return recursively_apply(_gather_uneven, tensor, error_on_other_type=True)

    def reduce(self, *args: Any, **kwargs: Any) -> Any:
        """Combine the ranks' tensors."""
        with self._untimed():
            return super().reduce(*args, **kwargs)

    def _untimed(self) -> AbstractContextManager[None]:
        if self._managed is None or self._method.balance is None:
            return nullcontext()
        if self.device.type == "cuda":  # the queued kernels are this rank's own time
            torch.cuda.current_stream().synchronize()
        return self._managed.untimed()

    def _show_average(self) -> None:
        if self._managed is not None:
            self._managed.show_average()

    def _show_own_model(self) -> None:
        if self._managed is not None:
            self._managed.show_own_model()

    def _finish(self) -> None:
        if self._managed is not None:
            self._managed.finish()


def _gather_uneven(tensor: torch.Tensor) -> Any:
    if not tensor.ndim:
        return gather(tensor)
    lengths = gather(torch.tensor(len(tensor), device=tensor.device)).tolist()
    padded = tensor.new_zeros((max(lengths), *tensor.shape[1:]))
    padded[: len(tensor)] = tensor.detach()
    parts = gather(padded).view(len(lengths), *padded.shape)
    return torch.cat([part[:n] for part, n in zip(parts, lengths, strict=True)])
