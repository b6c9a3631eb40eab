"""The optimizer of a trial whose ``optimizer.kind`` is a PyTorch optimizer."""

import math
from contextlib import AbstractContextManager
from functools import partial

import numpy as np

from dsgd_bench.algorithms.base import OptimizerUse, UntimedOptimizer
from dsgd_bench.arrays import HOST, Array, get_device, on_gpu
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.problems import Problem
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.trial.optimizer import clip_factor
from dsgd_bench.trial.pytorch import factory, optimizer_state
from dsgd_bench.trial.pytorch.flat_optimizer import FlatOptimizer
from dsgd_bench.trial.schedule import lr_multiplier


class TorchOptimizer(UntimedOptimizer):
    """PyTorch optimizers with the interface of `dsgd_bench.trial.optimizer.Optimizer`.

    A scheduler takes one step per round: as many gradients as there are workers,
    whichever workers computed them.

    Parameters
    ----------
    problem : Problem
        Provides the shapes and names of the parameters.
    lr_scale : float
        Learning-rate multiplier for algorithms that apply each gradient individually.
    state : CheckpointState, optional
        This rank's checkpointed state, if the trial may be stopped and resumed.
    round_samples : int
        Samples of one round: the batch size times the number of workers.

    Raises
    ------
    ConfigError
        If the optimizer or the scheduler cannot be built or is not supported.
    """

    def __init__(
        self,
        settings: OptimizerSpec,
        problem: Problem,
        lr_scale: float = 1.0,
        state: CheckpointState | None = None,
        round_samples: int = 1,
    ) -> None:
        state = state or CheckpointState()
        self._settings, self._lr_scale = settings, lr_scale
        self._epoch_samples, self._round_samples = problem.samples, round_samples
        x = problem.initial()
        named = factory.named_parameters(problem, x)
        optimizers = factory.build_optimizers(settings, problem, named)
        parameters = list(named.values())
        device = get_device("cuda", x.device.id) if on_gpu(x) else HOST  # type: ignore[attr-defined]
        self._flat = FlatOptimizer(parameters, optimizers, device)
        self._flat.lr_factor = lr_scale
        self._schedulers = [
            factory.build_scheduler(settings.schedule, optimizer)
            for optimizer in optimizers
            if settings.schedule.uses_torch
        ]
        for parameter in parameters:  # frees `x`: only the shapes are needed from here
            parameter.data = parameter.new_zeros(()).expand(parameter.shape)
        self._flat.release()
        # A scheduler's state may hold functions, so it is restored by replaying steps.
        self._rounds = state.keep(
            "scheduler steps", np.zeros(1, np.int64), portable=True
        )
        self._step_schedulers(0, self._rounds.item(0))
        if optimizer_state.NAME in state.saved:
            optimizer_state.unpack(optimizers, state.saved, parameters[0].device)
        state.keep_exported(partial(optimizer_state.pack, optimizers), portable=True)
        self.schedule(0.0)

    @property
    def use(self) -> OptimizerUse:
        return self._flat.use.with_clip(self._settings.clip)

    @property
    def lr(self) -> float:
        """The current learning rate of the first parameter group."""
        return self._flat.lr

    @property
    def learning_rates(self) -> list[tuple[slice, float]]:
        """Parts of the model, each with its current learning rate."""
        return self._flat.learning_rates

    def schedule(self, epochs: float) -> None:
        """Set the learning rates after `epochs`, counted over all ranks."""
        multiplier = lr_multiplier(self._settings.schedule, epochs, self._settings.lr)
        self._flat.lr_factor = self._lr_scale * multiplier
        if not self._schedulers:
            return
        rounds = round(epochs * self._epoch_samples) // self._round_samples
        if rounds > (done := self._rounds.item(0)):
            self._step_schedulers(done, rounds)
            self._rounds[0] = rounds

    def _step_schedulers(self, done: int, rounds: int) -> None:
        with factory.user_errors("optimizer.schedule", self._settings.schedule.kind):
            for scheduler in self._schedulers:
                # OneCycleLR fails after its last step, which a time budget may pass.
                last = getattr(scheduler, "total_steps", math.inf) - 1
                for _ in range(done, int(min(rounds, last))):
                    scheduler.step()

    def current_rates(self) -> AbstractContextManager[None]:
        """Return a context, for one later use, that restores the current rates."""
        return self._flat.current_rates()

    def update(self, x: Array, g: Array) -> None:
        """Apply one optimizer step to `x` in place, without modifying `g`."""
        self._flat.update(x, g, clip_factor(g, self._settings.clip))

    def descend(self, x: Array, g: Array, scale: float = 1.0) -> None:
        """Compute ``x <- x - scale lr (g + wd x)`` in place, without momentum."""
        self._flat.descend(x, g, scale)


def dry_run(settings: OptimizerSpec, problem: Problem, *, steps: bool = True) -> None:
    """Build a trial's optimizers and schedulers, and take one step if `steps`.

    Raises
    ------
    ConfigError
        If that fails.
    """
    optimizer, x = TorchOptimizer(settings, problem), problem.initial()
    if not steps:
        return
    with factory.user_errors("optimizer", settings.kind):
        optimizer.update(x, np.ones_like(x))
    optimizer.schedule(1 / problem.samples)
