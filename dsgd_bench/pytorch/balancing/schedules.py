"""Learning rate schedulers that follow the progress of all ranks, or fail to."""

import copy
import gc
import math
from collections.abc import Iterator, Sequence
from fractions import Fraction
from typing import Any, NamedTuple

import torch
from torch.optim import Optimizer
from torch.optim.lr_scheduler import LambdaLR, LRScheduler, ReduceLROnPlateau

from dsgd_bench.errors import ConfigError, LoopError
from dsgd_bench.pytorch.job import world

MIN_STEPS, MAX_DRIFT_STEPS = 8, 4
"""Schedulers are checked after 8 steps of a job, once rank 0 is 4 from the mean."""


class EpochLengths(NamedTuple):
    """The steps of an epoch, which differ after a change of the global batch.

    Attributes
    ----------
    first : int
        In the run's first job, and thus in a scheduler that is restored.
    own : int
        In this job.
    counted : int
        In ``sampler.steps``; one of the two others.
    """

    first: int
    own: int
    counted: int


class Resumption(NamedTuple):
    """What a loaded state means for the schedulers.

    Attributes
    ----------
    rates_step : int or None
        The step to which the loaded learning rates belong, if that is known.
    is_length_known : bool
        Whether the script had read the length of its loader.
    """

    rates_step: int | None
    is_length_known: bool


class Schedules:
    """Advances a script's schedulers to the progress of all ranks, given in epochs.

    Parameters
    ----------
    lengths : EpochLengths
        The units in which the schedulers may count.
    may_lag : bool
        Whether ranks take steps before they learn that training has ended.
    resumption : Resumption, optional
        The state that has just been loaded.

    Attributes
    ----------
    current : list of LRScheduler
        The schedulers that the script has advanced around its latest step.
    """

    def __init__(
        self,
        lengths: EpochLengths,
        *,
        may_lag: bool = False,
        resumption: Resumption | None = None,
    ) -> None:
        self.lengths, self._resumption = lengths, resumption
        self._may_overshoot = may_lag or lengths.first != lengths.own
        self._units: dict[LRScheduler, int] = {}
        self.current: list[LRScheduler] = []
        self._has_stepped = False

    def follow(self, scheduler: LRScheduler, epochs: Fraction) -> None:
        """Advance a scheduler, and remember it for `catch_up`."""
        if scheduler not in self._units:
            self._units[scheduler] = self._choose_unit(scheduler)
            self._resume(scheduler, epochs)
        if self._has_stepped:
            self.current, self._has_stepped = [], False
        if scheduler not in self.current:
            self.current.append(scheduler)
        self._advance(scheduler, epochs)

    def count_step(self) -> None:
        """Forget the schedulers that the script has stopped advancing."""
        if self._has_stepped:
            self.current = []
        self._has_stepped = True

    def catch_up(self, epochs: Fraction) -> None:
        """Advance the `current` schedulers, since the ranks have met."""
        for scheduler in self.current:
            self._advance(scheduler, epochs)

    def _advance(self, scheduler: LRScheduler, epochs: Fraction) -> None:
        step = math.floor(epochs * self._units[scheduler])
        if self._may_overshoot:  # OneCycleLR raises an error beyond its end
            step = min(step, getattr(scheduler, "total_steps", step))
        for _ in range(step - last_step(scheduler)):
            scheduler.step()

    def _choose_unit(self, scheduler: LRScheduler) -> int:
        """Return an epoch's steps in a schedule, or raise `ConfigError` if unknown.

        A checkpoint restores a scheduler's numbers, but not its functions.
        """
        name, (first, own, counted) = type(scheduler).__name__, self.lengths
        if isinstance(scheduler, ReduceLROnPlateau):
            raise ConfigError(
                f"step_scheduler() got a {name}, which follows a metric: call its "
                "step() with the result of average_metric()"
            )
        is_new = isinstance(scheduler, LambdaLR) or not last_step(scheduler)
        if not (is_new or any(hasattr(x, "lr_lambdas") for x in _parts(scheduler))):
            return first
        if self._resumption and self._resumption.is_length_known and counted != own:
            raise ConfigError(
                f"the global batch has changed, and the schedule of {name} may be "
                "based on len(loader), which has changed with it: base it on "
                "sampler.steps_per_epoch, or read len(loader) after load_state_dict()"
            )
        if not is_new and counted != first:
            raise ConfigError(
                f"the global batch has changed, but a checkpoint restores only a part "
                f"of the schedule of {name}: keep the global batch, or create the "
                "scheduler from sampler.steps_per_epoch after load_state_dict()"
            )
        return counted

    def _resume(self, scheduler: LRScheduler, epochs: Fraction) -> None:
        """After a load, make a scheduler and the optimizer's rates agree."""
        if self._resumption is None:
            return
        # Most schedulers multiply the current rate, so a mismatch would last forever.
        if last_step(scheduler) != self._resumption.rates_step:
            groups, rates = scheduler.optimizer.param_groups, scheduler.get_last_lr()
            for group, rate in zip(groups, rates, strict=False):
                if isinstance(group["lr"], torch.Tensor):
                    group["lr"].fill_(rate)
                else:
                    group["lr"] = rate
        if isinstance(scheduler, LambdaLR):  # its saved step can be in another unit
            scheduler.last_epoch = math.floor(epochs * self._units[scheduler]) - 1


def _parts(scheduler: LRScheduler) -> Iterator[LRScheduler]:
    """Yield a scheduler, and those that it chains."""
    yield scheduler
    for each in getattr(scheduler, "_schedulers", ()):
        yield from _parts(each)


def last_step(scheduler: LRScheduler) -> int:
    """Return a scheduler's step, which ``ChainedScheduler`` does not count itself."""
    counting = (each for each in _parts(scheduler) if hasattr(each, "last_epoch"))
    return int(next(counting).last_epoch)


def with_current_rates(
    states: Sequence[dict[str, Any]], optimizers: Sequence[Optimizer]
) -> list[dict[str, Any]]:
    """Return saved `states` with the present hyperparameters of the `optimizers`."""

    def updated(saved: dict[str, Any], group: dict[str, Any]) -> dict[str, Any]:
        keys = (saved.keys() & group.keys()) - {"params"}
        return saved | {key: copy.deepcopy(group[key]) for key in keys}

    return [
        state
        | {"param_groups": list(map(updated, state["param_groups"], each.param_groups))}
        for state, each in zip(states, optimizers, strict=False)
    ]


class ScheduleCheck:
    """Detects a scheduler of the `optimizers` that counts this rank's steps."""

    def __init__(self, optimizers: Sequence[Optimizer]) -> None:
        self._optimizers, self._is_done = optimizers, world.get_rank() > 0
        self._job_steps = 0

    def check(self, steps: int, mean_steps: int, *, is_uneven: bool) -> None:
        """Look for such a scheduler before a step, once it makes a difference.

        It is an error if the ranks' steps are uneven. Otherwise only a resumption can
        separate the counts, and the script may have allowed for that.
        """
        # A restored scheduler may be at this rank's count without following it.
        is_early = self._job_steps < MIN_STEPS
        self._job_steps += 1
        if self._is_done or is_early or abs(steps - mean_steps) < MAX_DRIFT_STEPS:
            return
        self._is_done, optimizers = True, self._optimizers
        if not any("initial_lr" in g for x in optimizers for g in x.param_groups):
            return
        for each in _find_schedulers(optimizers):
            if _counts(each, steps):
                message = (
                    f"{type(each).__name__} counts this rank's steps, which differ "
                    "from the progress of all ranks: replace scheduler.step() with "
                    "sampler.step_scheduler(scheduler)"
                )
                if is_uneven:
                    raise LoopError(message)
                world.warn_once(message)


def _find_schedulers(optimizers: Sequence[Optimizer]) -> list[LRScheduler]:
    """Return the schedulers of the `optimizers`, which do not know them."""
    return [
        each
        for each in gc.get_objects()
        if issubclass(type(each), LRScheduler)
        and any(getattr(each, "optimizer", None) is x for x in optimizers)
    ]


def find_stale_schedulers(
    optimizers: Sequence[Optimizer], exempt: Sequence[object], counts: Sequence[int]
) -> list[LRScheduler]:
    """Return the outermost schedulers that are not `exempt`, nor at any of `counts`."""
    found = _find_schedulers(optimizers)
    inner = [part for each in found for part in _parts(each) if part is not each]
    ignored = set(map(id, [*exempt, *inner]))
    return [
        each
        for each in found
        if id(each) not in ignored
        and any(hasattr(part, "last_epoch") for part in _parts(each))
        and last_step(each) not in counts
    ]


def _counts(scheduler: LRScheduler, steps: int) -> bool:
    if getattr(scheduler, "last_epoch", None) != steps:
        return False
    if isinstance(scheduler, LambdaLR):  # it may read the progress of all ranks itself
        return any(factor(0) != factor(steps) for factor in scheduler.lr_lambdas)
    return True
