"""An Accelerate `Accelerator` without DDP, on which two of the adapters build."""

import math
from collections.abc import Iterable
from typing import Any

import torch
from accelerate import Accelerator
from accelerate.optimizer import AcceleratedOptimizer
from torch.optim import Optimizer

from dsgd_bench.errors import ConfigError
from dsgd_bench.pytorch.frameworks import precision, unsupported
from dsgd_bench.pytorch.frameworks.managed import ManagedOptimizer, Method
from dsgd_bench.pytorch.job import world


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
        self, parameters: Iterable[torch.Tensor], max_norm: float, norm_type: float = 2
    ) -> Any:
        """Return the norm of this rank's gradient; clip unless the optimizer does."""
        managed = self._managed
        if managed is not None and managed.clips:
            max_norm = math.inf
        elif managed is not None and managed.averages_gradients and max_norm < math.inf:
            world.warn_once(
                "each rank's gradient is clipped before the average, not after it as "
                f'under DDP: add "max_grad_norm": {max_norm:g} to the settings'
            )
        return super().clip_grad_norm_(parameters, max_norm, norm_type)

    def _show_average(self) -> None:
        if self._managed is not None:
            self._managed.show_average()

    def _show_own_model(self) -> None:
        if self._managed is not None:
            self._managed.show_own_model()

    def _finish(self) -> None:
        if self._managed is not None:
            self._managed.finish()
