"""Detection of a learning rate schedule that counts one rank's steps."""

import gc
from collections.abc import Sequence

from torch.optim import Optimizer
from torch.optim.lr_scheduler import LambdaLR, LRScheduler

from dsgd_bench.pytorch.job import world

MIN_STEPS, MAX_DRIFT_STEPS = 8, 4
"""Schedulers are checked once rank 0 has 8 steps, and 4 more or fewer than the mean."""


class ScheduleCheck:
    """Warns once if a scheduler of the `optimizers` counts this rank's steps."""

    def __init__(self, optimizers: Sequence[Optimizer]) -> None:
        self._optimizers, self._is_done = optimizers, world.get_rank() > 0

    def check(self, steps: int, mean_steps: int) -> None:
        """Look for such a scheduler before a step, once it makes a difference."""
        is_early = steps < MIN_STEPS or abs(steps - mean_steps) < MAX_DRIFT_STEPS
        if self._is_done or is_early:
            return
        self._is_done, optimizers = True, self._optimizers
        if not any("initial_lr" in g for x in optimizers for g in x.param_groups):
            return
        for each in gc.get_objects():  # an optimizer does not know its schedulers
            if issubclass(type(each), LRScheduler) and _counts(each, optimizers, steps):
                world.warn_once(
                    f"{type(each).__name__} counts this rank's steps, but faster ranks "
                    "take more: replace scheduler.step() with "
                    "sampler.step_scheduler(scheduler)"
                )
                return


def _counts(
    scheduler: LRScheduler, optimizers: Sequence[Optimizer], steps: int
) -> bool:
    is_ours = any(getattr(scheduler, "optimizer", None) is x for x in optimizers)
    if not is_ours or getattr(scheduler, "last_epoch", None) != steps:
        return False
    if isinstance(scheduler, LambdaLR):  # it may read the progress of all ranks itself
        return any(factor(0) != factor(steps) for factor in scheduler.lr_lambdas)
    return True
