"""`DistributedAccelerator`: the adapter for Hugging Face's Accelerate."""

import atexit
import shutil
import weakref
from collections.abc import Mapping
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import Any

import torch
from accelerate.utils import (
    DDPCommunicationHookType,
    DistributedDataParallelKwargs,
    InitProcessGroupKwargs,
)
from torch.optim import Optimizer
from torch.optim.optimizer import register_optimizer_step_pre_hook
from torch.utils.data import DataLoader, SequentialSampler

from dsgd_bench.errors import ConfigError, DsgdError, LaunchError, LoopError
from dsgd_bench.io import printing
from dsgd_bench.pytorch.checkpoints import files, storage
from dsgd_bench.pytorch.frameworks import folders, local_metrics, unsupported
from dsgd_bench.pytorch.frameworks.balanced.accelerate_loader import BalancedShard
from dsgd_bench.pytorch.frameworks.managed import Method
from dsgd_bench.pytorch.frameworks.replicas import ReplicaAccelerator
from dsgd_bench.pytorch.job import world
from dsgd_bench.pytorch.job.failure import PeerError, PeerInterrupt
from dsgd_bench.pytorch.job.process_group import init_process_group
from dsgd_bench.pytorch.parameters.guards import is_wrapped_optimizer
from dsgd_bench.pytorch.settings import AlgorithmArgument
from dsgd_bench.study.ranks.rank_process import MESSAGE_PREFIX

PARALLELISM = {
    "deepspeed_plugin": unsupported.DEEPSPEED,
    "deepspeed_plugins": unsupported.DEEPSPEED,
    "fsdp_plugin": unsupported.FSDP,
    "megatron_lm_plugin": unsupported.MEGATRON,
    "torch_tp_plugin": unsupported.MODEL_PARALLEL,
    "parallelism_config": unsupported.MODEL_PARALLEL,
}


class DistributedAccelerator(ReplicaAccelerator):
    """An `accelerate.Accelerator` that trains with an algorithm in place of DDP.

    Training begins when the optimizer is prepared, and ends in `end_training` or with
    the script. The model holds the ranks' average from `wait_for_everyone`, a save, a
    load, or an evaluation on a prepared loader, until the next training step.

    Call `wait_for_everyone` on all ranks before one of them alone evaluates or saves
    the model. `save_state` and the optimizer's ``state_dict`` are collective too. Use
    ``unwrap_model(model)`` in place of ``model.module``.

    Parameters
    ----------
    algorithm : str or plug-in, optional
        The algorithm, as for `DistributedOptimizer`.
    settings : dict, optional
        Its settings, and the other keyword arguments of `DistributedOptimizer`.
    balance : bool or dict
        Whether slow ranks get less work. A dictionary may hold ``max_batch_size``,
        ``min_batch_size``, ``shares`` and ``accumulation_steps`` as for
        `BalancedSampler`, and ``weight``, a function that counts a batch's loss terms.
    **kwargs
        The arguments of `accelerate.Accelerator`.
    """

    _remedy = "call accelerator.wait_for_everyone() on all ranks first"
    _optimizers: list[Any]

    def __init__(
        self,
        *,
        algorithm: AlgorithmArgument | None = None,
        settings: Mapping[str, Any] | None = None,
        balance: bool | Mapping[str, Any] = False,
        **kwargs: Any,
    ) -> None:
        size = world.get_world_size()
        self._method = Method(algorithm, settings, balance)
        unsupported.check_options(kwargs, PARALLELISM)
        options = _process_group_options(kwargs.get("kwargs_handlers") or [])
        if size > 1:
            # Accelerate sees a single process on the CPU unless it is told to use it.
            kwargs["cpu"] = kwargs.get("cpu") or not torch.cuda.is_available()
            backend = "gloo" if kwargs["cpu"] else options.get("backend") or "nccl"
            init_process_group(**options | {"backend": backend})
        with unsupported.explaining_keywords(self, kwargs):
            super().__init__(**kwargs)
        if self.num_processes != size:
            raise LaunchError(
                f"Accelerate was set up for {self.num_processes} of {size} ranks: "
                "create the DistributedAccelerator before any other use of Accelerate"
            )
        self._training_loader: object = None
        self._step_guard: Any = None
        self._balanced_loader: BalancedShard | None = None

    @property
    def should_stop(self) -> bool:
        """Whether to save and stop, after one of the ``stop_signals`` in `settings`."""
        return self._managed is not None and self._managed.should_stop

    def prepare(self, *args: Any, device_placement: Any = None) -> Any:
        """Prepare the objects; the models come first, since an optimizer needs them."""
        placements = device_placement or [None] * len(args)
        objects = list(args)
        for index, (each, placement) in enumerate(zip(args, placements, strict=False)):
            if isinstance(each, torch.nn.Module):
                objects[index] = self.prepare_model(each, placement)
        if self._method.balance and self._balanced_loader is None:
            loaders = [i for i, each in enumerate(args) if isinstance(each, DataLoader)]
            loaders.sort(key=lambda i: _is_sequential(args[i]))
            for i in loaders[:1]:  # the first that shuffles, or else the first
                objects[i] = self.prepare_data_loader(args[i], placements[i])
        return super().prepare(*objects, device_placement=device_placement)

    def prepare_data_loader(
        self, data_loader: Any, device_placement: Any = None, *args: Any, **kwargs: Any
    ) -> Any:
        """Divide a loader's batches; with ``balance``, the first loader's by speed."""
        balance = self._method.balance
        if balance is not None and self._balanced_loader is None:
            moves = (
                self.device_placement if device_placement is None else device_placement
            )
            data_loader = BalancedShard(self, balance, data_loader, moves=moves)
            self._balanced_loader = data_loader
            self._balance()
        return super().prepare_data_loader(
            data_loader, device_placement, *args, **kwargs
        )

    def _balance(self) -> None:
        """Connect the loader and the optimizer, once both are prepared.

        The script counts its own steps to log, save and stop, so these must stay equal.
        """
        if self._managed is not None and self._balanced_loader is not None:
            sampler = self._balanced_loader.balanced_sampler
            self._managed.balance(sampler, equal_steps=True)

    def skip_first_batches(self, dataloader: Any, num_batches: int = 0) -> Any:
        """Return a loader for the rest of the epoch in which a run resumes."""
        if not isinstance(dataloader, BalancedShard) or self._managed is None:
            return super().skip_first_batches(dataloader, num_batches)
        if num_batches >= len(dataloader):  # the position is in the next epoch already
            return []
        balancing = self._managed.balancing
        steps = num_batches // balancing.options.accumulation_steps
        self._managed.seek(balancing.epoch, steps)
        return dataloader

    def gather_for_metrics(
        self, input_data: Any, use_gather_object: bool = False
    ) -> Any:
        """Gather metrics, but not in a balanced step that makes no rank wait."""
        managed, loader = self._managed, self.gradient_state.active_dataloader
        if managed is not None and isinstance(loader, BalancedShard):
            is_training = managed._module.training and not managed.shows_average
            if is_training and not managed.has_identical_models:
                return local_metrics.repeat_own(input_data, use_gather_object)
        return super().gather_for_metrics(input_data, use_gather_object)

    def prepare_model(self, model: torch.nn.Module, *args: Any, **kwargs: Any) -> Any:
        """Move, autocast and compile the model as configured."""
        prepared = super().prepare_model(model, *args, **kwargs)
        self._guard_steps()
        return prepared

    def _guard_steps(self) -> None:
        """Watch for optimizers that were not prepared, which DDP would tolerate.

        A global hook disables the fastest optimizer steps, so it is present only while
        the algorithm lacks a trainable parameter of a prepared model.
        """
        if self._step_guard is not None:
            self._step_guard()
        left_out = {
            id(p) for m in self._models for p in m.parameters() if p.requires_grad
        }
        if self._managed is not None and self._managed.is_running:
            left_out -= set(map(id, self._managed._module.parameters()))
        if left_out and self.num_processes > 1:
            handle = register_optimizer_step_pre_hook(partial(_check_step, left_out))
            self._step_guard = weakref.finalize(self, handle.remove)

    def prepare_optimizer(
        self, optimizer: Optimizer, device_placement: bool | None = None
    ) -> Any:
        """Wrap the optimizer, and broadcast rank 0's model; collective."""
        prepared = super().prepare_optimizer(optimizer, device_placement)
        managed = prepared.optimizer
        if managed.can_start:
            managed.saves_on_each_node = self.project_configuration.save_on_each_node
            self._balance()
            managed.start()
            for model in self._trained_models(optimizer):
                managed.watch(model, torch.compiler.disable(self._before_forward))
            self._training_loader = None
            self._guard_steps()
            atexit.register(self._finish_at_exit)
        return prepared

    def _before_forward(self, model: torch.nn.Module) -> None:
        """Show the weights that a forward pass needs.

        Every rank iterates over a prepared loader, so an evaluation on one can be
        collective. Some scripts train in evaluation mode, or evaluate with gradients.
        """
        loader, training = self.gradient_state.active_dataloader, self._training_loader
        is_other = loader is not None and training not in (None, loader)
        if torch.is_grad_enabled():
            if model.training or not is_other:
                self._show_own_model()
                return
        elif loader is not None and training is None:
            is_other = not model.training
        if is_other and not model.training:
            self._show_average()

    def accumulate(self, *models: torch.nn.Module) -> Any:
        """Return Accelerate's context for gradient accumulation."""
        self._show_own_model()
        return super().accumulate(*models)

    def backward(self, loss: torch.Tensor, **kwargs: Any) -> None:
        """Compute the gradients of this rank's model."""
        if self._managed is not None and self._managed.shows_average:
            self._managed.has_gradient_at_average = (
                not self._managed.has_identical_models
            )
        if self._method.balance and self._managed and not self._managed.has_drawn:
            raise ConfigError(
                "the script does not train on the loader that balance has divided: "
                "prepare one training loader, before any other, and iterate over it"
            )
        self._training_loader = self.gradient_state.active_dataloader or self
        super().backward(loss, **kwargs)

    def wait_for_everyone(self) -> None:
        """Wait for all ranks, and give the model their average."""
        self._show_average()
        super().wait_for_everyone()

    def save_model(self, *args: Any, **kwargs: Any) -> None:
        """Save the averaged model; collective, unless the model holds the average."""
        self._show_average()
        super().save_model(*args, **kwargs)

    def save_state(self, output_dir: Any = None, *args: Any, **kwargs: Any) -> Any:
        """Save the averaged model and the state of all ranks; collective.

        An earlier checkpoint is replaced or deleted only when the new one is complete.
        """
        self._show_average()
        project = self.project_configuration
        is_named = project.automatic_checkpoint_naming
        folder = self._next_folder() if is_named else Path(output_dir)
        with (
            files.reporting_write_errors(folder),
            folders.staged(folder, super().wait_for_everyone) as stage,
        ):
            optimizers, self._optimizers = self._optimizers, []
            project.automatic_checkpoint_naming = False
            try:
                super().save_state(str(stage), *args, **kwargs)
            finally:
                self._optimizers = optimizers
                project.automatic_checkpoint_naming = is_named
            self._save_optimizers(stage)
        if is_named and project.total_limit is not None and self.is_main_process:
            for old in self._named_folders()[: -max(project.total_limit, 1)]:
                shutil.rmtree(old)
        return folder

    def _named_folders(self) -> list[Path]:
        parent = Path(self.project_dir, "checkpoints")
        return folders.numbered_folders(parent, "checkpoint_")

    def _next_folder(self) -> Path:
        """Return the folder that Accelerate's automatic naming would write next."""
        name = f"checkpoint_{self.save_iteration}"
        folder = Path(self.project_dir, "checkpoints", name)
        if folder.exists():
            raise ConfigError(
                f"the checkpoint {folder} exists already: set "
                "accelerator.project_configuration.iteration to a later number"
            )
        return folder

    def _save_optimizers(self, folder: Path) -> None:
        """Write Accelerate's files, without all ranks' states in memory at once."""
        on_each_node = self.project_configuration.save_on_each_node
        for index, optimizer in enumerate(self._optimizers):
            with storage.on_disk(folder):
                state = optimizer.state_dict()
            if self.is_local_main_process if on_each_node else self.is_main_process:
                name = f"optimizer_{index}.bin" if index else "optimizer.bin"
                files.write_checkpoint(state, folder / name)

    def load_state(
        self, input_dir: Any = None, load_kwargs: Any = None, **kwargs: Any
    ) -> None:
        """Resume from `save_state`, and show the average that it saved; collective."""
        if input_dir is None and self.project_configuration.automatic_checkpoint_naming:
            input_dir = next(reversed(self._named_folders()), None)
        can_map = False
        if input_dir is not None:
            owners = {"optimizer": self._optimizers, "scheduler": self._schedulers}
            needed = [f"{name}.bin" for name, prepared in owners.items() if prepared]
            folders.check_folder(Path(input_dir).expanduser(), needed)
            can_map = files.can_map(Path(input_dir).expanduser() / "optimizer.bin")
        # The optimizer's file holds the state of every rank.
        kwargs.setdefault("map_location", "cpu")
        load_kwargs = {"mmap": can_map, **(load_kwargs or {})}
        with nullcontext() if self._managed is None else self._managed.loading():
            super().load_state(input_dir, load_kwargs, **kwargs)
        self._show_average()

    def join_uneven_inputs(self, *_args: Any, **_kwargs: Any) -> Any:
        """Raise `ConfigError`, since there is no DDP to join."""
        raise ConfigError(
            "join_uneven_inputs() needs DDP: remove it, and use an asynchronous "
            "algorithm such as adpsgd, whose ranks may take unequally many steps"
        )

    def free_memory(self, *objects: Any) -> Any:
        """End training, and release the prepared objects; collective."""
        self._finish()
        self._managed = self._balanced_loader = None
        released = super().free_memory(*objects)
        self._guard_steps()
        return released

    def end_training(self) -> None:
        """Wait for all ranks, leave the averaged model, and close the trackers."""
        self._finish()
        super().end_training()

    def _finish(self) -> None:
        super()._finish()
        self._guard_steps()
        atexit.unregister(self._finish_at_exit)

    def _finish_at_exit(self) -> None:
        """End training; most scripts call `end_training` only if they have trackers."""
        try:
            super()._finish()
        except (PeerError, PeerInterrupt):
            pass
        except DsgdError as error:
            printing.print_stderr(f"{MESSAGE_PREFIX}{error}")
            world.abort_at_exit(error)


def _is_sequential(loader: DataLoader[Any]) -> bool:
    return bool(loader.batch_size) and isinstance(loader.sampler, SequentialSampler)


def _check_step(left_out: set[int], optimizer: Optimizer, *_: object) -> None:
    """Raise `LoopError` if the optimizer would update a parameter on its rank alone."""
    stepped = (id(p) for group in optimizer.param_groups for p in group["params"])
    if not (is_wrapped_optimizer(optimizer) or left_out.isdisjoint(stepped)):
        raise LoopError(
            f"{type(optimizer).__name__} steps a prepared model without the algorithm, "
            "so the ranks would not train together: pass one optimizer for all models "
            "to accelerator.prepare(), and call end_training() after its last step"
        )


def _process_group_options(handlers: list[Any]) -> dict[str, Any]:
    """Return the options of the process group; raise `ConfigError` for a DDP hook."""
    options: dict[str, Any] = {}
    for handler in handlers:
        if isinstance(handler, InitProcessGroupKwargs):
            options = {"backend": handler.backend, "timeout": handler.timeout}
        elif (
            isinstance(handler, DistributedDataParallelKwargs)
            and handler.comm_hook != DDPCommunicationHookType.NO
        ):
            raise unsupported.reject_parallelism(unsupported.COMM_HOOK, "comm_hook")
    return options
