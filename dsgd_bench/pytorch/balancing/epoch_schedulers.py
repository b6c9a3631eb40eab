"""Schedulers that a script steps once per epoch, and their alignment after a restart.

A restart can skip the code between two epochs, or run it again. Each step therefore
notes the schedulers' counts, and the first pass after the restart compares them with
its epoch. By then, the script has run any code of its own that would correct them.
"""

import copy
import inspect
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from torch.optim.lr_scheduler import LRScheduler

from dsgd_bench.pytorch.balancing.schedules import last_step
from dsgd_bench.pytorch.job import world

STATE_KEY = "epoch_schedulers"
"""Key of the marks in the state of a `DistributedOptimizer`."""

Snapshot = tuple[dict[str, Any], list[dict[str, Any]]]
"""A scheduler's state, and the hyperparameters of its optimizer's groups."""


@dataclass
class Mark:
    """A scheduler at the latest step.

    Attributes
    ----------
    epoch, count : int
        The epoch of that step, and the scheduler's ``last_epoch``.
    is_steady : bool
        Whether all steps of that epoch have had this count.
    has_followed : bool or None
        Whether the count has advanced with the epoch; None in the first epoch.
    has_ended : bool
        Whether the loop over that epoch had ended when the mark was saved.
    """

    epoch: int
    count: int
    is_steady: bool = True
    has_followed: bool | None = None
    has_ended: bool = False


class EpochSchedulers:
    """Observes the schedulers among the `objects` of ``keep_across_restarts``.

    Attributes
    ----------
    snapshots : dict
        By a scheduler's index, its state in the epoch of its mark.
    """

    def __init__(self, objects: Sequence[object]) -> None:
        self._schedulers = [
            each
            for each in objects
            if isinstance(each, LRScheduler)
            and (hasattr(each, "last_epoch") or hasattr(each, "_schedulers"))
        ]
        self._marks: list[Mark] = []
        self.snapshots: dict[int, Snapshot] = {}
        self._loaded_counts: list[int] = []

    def observe(self, epoch: int) -> None:
        """Note the counts after a step of an `epoch`, which the journal records too.

        A step that a failure interrupts must leave no mark, because the restart can
        return to the epoch of the last recorded step.
        """
        marks = []
        for index, scheduler in enumerate(self._schedulers):
            mark = Mark(epoch, last_step(scheduler))
            old = self._marks[index] if self._marks else None
            if old is not None and old.epoch == epoch:
                mark.is_steady = old.is_steady and mark.count == old.count
                mark.has_followed = old.has_followed
            else:
                self.snapshots[index] = _snapshot(scheduler)
                if old is not None:
                    is_in_step = mark.count - old.count == epoch - old.epoch
                    mark.has_followed = old.is_steady and is_in_step
            marks.append(mark)
        self._marks = marks

    def to_state(self, ended_epoch: int) -> list[dict[str, Any]]:
        """Return the marks as built-in types, given the last epoch that has ended."""
        return [
            vars(mark) | {"has_ended": mark.has_ended or mark.epoch <= ended_epoch}
            for mark in self._marks
        ]

    def load(self, saved: Any, snapshots: dict[int, Snapshot] | None = None) -> None:
        """Continue from `to_state`, once the schedulers have been loaded."""
        self._marks, self._loaded_counts = [], []
        self.snapshots = copy.deepcopy(snapshots or {})
        with suppress(TypeError):  # the state has no marks
            if len(saved) == len(self._schedulers):
                self._marks = [Mark(**each) for each in saved]
        for index, mark in enumerate(self._marks):
            self._loaded_counts.append(count := last_step(self._schedulers[index]))
            if count == mark.count:
                self.snapshots[index] = _snapshot(self._schedulers[index])

    def align(self, epoch: int) -> None:
        """Correct the schedulers, if this is the first pass after `load`."""
        counts, self._loaded_counts = self._loaded_counts, []
        for index, loaded in enumerate(counts):
            scheduler, mark = self._schedulers[index], self._marks[index]
            count, due = last_step(scheduler), mark.count + epoch - mark.epoch
            if not mark.is_steady or count < mark.count or epoch < mark.epoch:
                continue
            is_first = mark.has_followed is None
            if count < due and (
                mark.has_followed or (is_first and count == mark.count)
            ):
                self._advance(scheduler, due - count, epoch, is_guess=is_first)
            is_between_epochs = is_first and (mark.has_ended or count != loaded)
            if count > due and (mark.has_followed or is_between_epochs):
                self._rewind(index, epoch)

    def _advance(
        self, scheduler: LRScheduler, steps: int, epoch: int, *, is_guess: bool
    ) -> None:
        """Take the missed steps; of several schedulers, one may only begin later."""
        missed = f"{type(scheduler).__name__} has not been stepped for epoch {epoch}"
        peers = [x for x in self._schedulers if x.optimizer is scheduler.optimizer]
        if _needs_argument(scheduler):
            _warn(f"{missed}, so it lacks the metric of the epoch before the restart")
        elif is_guess and len(peers) > 1:
            _warn(
                f"{missed}, so it lags if it should have been: combine the schedulers "
                "in a SequentialLR or a ChainedScheduler, which a restart advances"
            )
        else:
            for _ in range(steps):
                scheduler.step()
            remedy = ": if it should begin later, put it in a SequentialLR" * is_guess
            _warn(f"{missed} before the restart, and is stepped now{remedy}")

    def _rewind(self, index: int, epoch: int) -> None:
        """Undo a step of a scheduler, since the script repeats part of an epoch."""
        scheduler, snapshot = self._schedulers[index], self.snapshots.get(index)
        is_known = all(each.is_steady and each.epoch == epoch for each in self._marks)
        if snapshot is None or not is_known:
            _warn(
                f"{type(scheduler).__name__} is ahead of epoch {epoch} after the "
                "restart: step it once per epoch, after the loop over the loader"
            )
            return
        state, groups = copy.deepcopy(snapshot)
        scheduler.load_state_dict(state)
        for group, saved in zip(scheduler.optimizer.param_groups, groups, strict=False):
            group.update(saved)


def _snapshot(scheduler: LRScheduler) -> Snapshot:
    groups = [
        {key: value for key, value in group.items() if key != "params"}
        for group in scheduler.optimizer.param_groups
    ]
    return copy.deepcopy((scheduler.state_dict(), groups))


def _needs_argument(scheduler: LRScheduler) -> bool:
    try:
        inspect.signature(scheduler.step).bind()
    except TypeError:
        return True
    return False


def _warn(message: str) -> None:
    """Warn on any rank, since the others may have stepped their schedulers."""
    world.warn_once(f"on rank {world.known_rank()}, {message}")
