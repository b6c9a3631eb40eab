"""One rank's part in `DistributedOptimizer.keep_across_restarts`."""

import copy
import gc
import io
import os
import sys
import threading
import time
import traceback
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from typing import Any, BinaryIO, NamedTuple, NoReturn, cast

import torch
from torch.optim.lr_scheduler import LRScheduler

from dsgd_bench.algorithms.support import why_not_elastic
from dsgd_bench.errors import ConfigError, FabricError, LoopError
from dsgd_bench.io import printing
from dsgd_bench.pytorch.balancing.balancing import Balancing
from dsgd_bench.pytorch.balancing.options import fingerprint
from dsgd_bench.pytorch.balancing.schedules import find_stale_schedulers
from dsgd_bench.pytorch.checkpoints.state import RankState
from dsgd_bench.pytorch.elastic import losses, merging
from dsgd_bench.pytorch.elastic.kept_state import KeptState, Summary
from dsgd_bench.pytorch.elastic.run_register import RunEntry, RunRegister
from dsgd_bench.pytorch.elastic.watcher import Watcher
from dsgd_bench.pytorch.job import world
from dsgd_bench.pytorch.job.calls import Call
from dsgd_bench.pytorch.job.failure import PeerError
from dsgd_bench.pytorch.parameters import shards
from dsgd_bench.pytorch.parameters.model import LocalModel
from dsgd_bench.pytorch.runs.protocol import RescuableRun
from dsgd_bench.pytorch.settings import LoopSettings
from dsgd_bench.pytorch.torchrun import keeper, placement
from dsgd_bench.study.ranks.rank_process import MESSAGE_PREFIX

ORIGIN_KEY = "origin"
"""Key of `Summary.origin` in the state of a `DistributedOptimizer`."""

_INSTANCES: list["Restarts"] = []


class Trainee(NamedTuple):
    """Everything whose state is kept."""

    module: torch.nn.Module
    optimizers: Sequence[torch.optim.Optimizer]
    settings: LoopSettings
    balancing: Balancing | None
    objects: Sequence[Any]

    def check(self) -> None:
        """Raise `ConfigError` unless all of it can be kept."""
        if what := self._unsupported():
            raise ConfigError(
                f"keep_across_restarts() does not support {what}: remove the call, so "
                "that a restart resumes from the last checkpoint"
            )
        for each in self.objects:
            has_methods = hasattr(each, "state_dict") and hasattr(
                each, "load_state_dict"
            )
            name = type(each).__name__
            if not (has_methods or isinstance(each, dict | list)):
                raise ConfigError(
                    f"keep_across_restarts() cannot restore a value of type {name} in "
                    "place: pass a dict, a list, or an object with state_dict() and "
                    "load_state_dict()"
                )
            if isinstance(each, torch.optim.Optimizer):
                raise ConfigError(
                    f"keep_across_restarts() got the {name}, but keeps the wrapped "
                    "optimizers by itself: remove the argument"
                )
            try:
                torch.save(_state_of(each), _Discarding())
            except Exception as error:  # noqa: BLE001 (pickling can raise anything)
                raise ConfigError(
                    f"keep_across_restarts() cannot pickle the state of a {name} "
                    f"({error}): remove that part from it"
                ) from None

    def _unsupported(self) -> str:
        settings = self.settings
        layout = settings.layout(world.get_world_size() // settings.ranks_per_worker)
        if what := why_not_elastic(settings.algorithm, settings.spec.settings, layout):
            return what
        options = self.balancing.options if self.balancing else None
        if options and (options.shares or isinstance(options.max_batch_size, tuple)):
            return "a sampler with shares or a max_batch_size for each rank"
        return ""


class _AfterStepError(Exception):
    """Ends a wait that follows the update of a step."""


class _Discarding(io.RawIOBase):
    def write(self, data: Any) -> int:
        return len(data)


class Restarts:
    """Keeps a rank's state when its attempt ends, and restores it in the next one.

    The constructor is collective. Use `create`.
    """

    def __init__(self, trainee: Trainee, agent: int, origin: float | None) -> None:
        self._trainee, self._fabric = trainee, world.connect()
        self._attempt, now = self._fabric.gather((uuid.uuid4().hex, time.time()))[0]
        run = RunEntry.begin(trainee.optimizers, self._fabric.size, self._attempt)
        self._register = RunRegister(agent, run)
        self._history = self._register.enter(self._fabric.gather)
        self._keeper = self._register.keeper_of(run)
        origins = [each for each in self._fabric.gather(origin) if each is not None]
        self._has_origin, self.origin = bool(origins), min(origins, default=now)
        self._watcher: Watcher | None = None
        self._is_holding, self._frozen, self._steps_before = True, "", sys.maxsize
        self._is_torn = self._has_ended = False
        self._schedulers_due = sys.maxsize

    @classmethod
    def create(cls, trainee: Trainee, origin: float | None) -> "Restarts | None":
        """Return an instance if torchrun has started the job; collective.

        `origin` is from the checkpoint that the script has loaded.
        """
        trainee.check()
        if not placement.is_active():
            return None
        is_main = threading.current_thread() is threading.main_thread()
        if not (is_main and all(each._has_ended for each in _INSTANCES)):
            raise LoopError(
                "keep_across_restarts() is called a second time before the block has "
                "ended, or not by the main thread: call it once, for one "
                "DistributedOptimizer at a time"
            )
        agent = placement.find_agent()
        if not all(world.meet(Call.KEEP, agent)) or agent is None:
            world.warn_once(
                "torchrun is not among the ancestors of all ranks in /proc, so no "
                "state is kept in memory: a restart resumes from the last checkpoint"
            )
            return None
        if world.connect().rank == 0:
            for message in placement.elastic_warnings():
                world.warn_once(message)
        _INSTANCES[:] = [cls(trainee, agent, origin)]
        return _INSTANCES[0]

    @staticmethod
    def is_watching() -> bool:
        """Return whether the state of an open block is kept."""
        return any(each._watcher for each in _INSTANCES)

    def restore(
        self, loaded: tuple[int, int], load: Callable[[RankState, Summary], None]
    ) -> bool:
        """Continue from the kept states unless a checkpoint is newer; collective.

        `loaded` has the checkpoint's global steps and steps. `load` takes this rank's
        state and the summary of the job. Returns whether it has run.
        """
        fabric = self._fabric
        with self._keeper.fetch() or nullcontext() as file:
            own = self._read(file) if file else None
            summaries = fabric.gather(own and own.summary)
            global_steps, steps = zip(*fabric.gather(loaded), strict=True)
            if not any(summaries):
                self._warn(losses.describe_fresh_start(self._history, steps))
                return False
            merger = merging.Merger(summaries, self._trainee.settings)
            leader = merger.leader
            origin = self.origin if self._has_origin else leader.origin
            if (-origin, max(global_steps)) > (-leader.origin, leader.global_steps):
                self._report("the checkpoint supersedes the state in memory")
                self._warn(losses.describe_fresh_start(self._history, steps))
                return False
            self._check_algorithm(leader)
            kept = merger.merge(fabric, own, file)
        if leader.is_averaging:
            names = LocalModel(self._trainee.module).names
            merging.average_parameters(fabric, kept.state, names)
        self.origin = leader.origin
        load(kept.state, replace(leader, sampler=merger.sampler_state()))
        self._load_objects(kept)
        self._schedulers_due = kept.state.steps + 1
        self._check_frozen(leader.frozen)
        self._report(
            f"resuming from memory at step {leader.steps} on {fabric.size} ranks, with "
            f"the states of {len(merger.survivors)} of {leader.size}"
        )
        run = self._register.run
        self._warn(losses.describe_resumption(self._history, run, merger, kept.state))
        return True

    def _check_algorithm(self, kept: Summary) -> None:
        kind = self._trainee.settings.spec.kind
        # A plug-in's name ends with the hash of its source, which may be edited.
        was, now = (name.partition("@")[0] for name in (kept.algorithm, kind))
        if was and was != now:
            raise ConfigError(
                f"the state in memory is from step {kept.steps} of {was}, but the "
                f"script has restarted with {now}: use {was} again, or end torchrun "
                "on all nodes and start a new run"
            )

    def _read(self, file: BinaryIO) -> KeptState | None:
        try:
            return KeptState.read(file)
        except Exception as error:  # noqa: BLE001 (the script's classes may have changed)
            world.warn_once(
                f"rank {self._fabric.rank} cannot read its state in memory "
                f"({_first_line(error)}): it resumes from other ranks, or from the "
                "last checkpoint"
            )
            return None

    def _report(self, message: str) -> None:
        if self._fabric.rank == 0:
            printing.print_stderr(f"{MESSAGE_PREFIX}{message}")

    def _warn(self, messages: Iterable[str]) -> None:
        for message in messages:
            self._report(f"warning: {message}")

    def _load_objects(self, kept: KeptState) -> None:
        states = copy.deepcopy(kept.objects)  # or they would keep the file in memory
        for each, state in zip(self._trainee.objects, states, strict=False):
            if hasattr(each, "load_state_dict"):
                each.load_state_dict(state)
            else:
                each.clear()
                (each.update if isinstance(each, dict) else each.extend)(state)
            # The failure may have come between an update and the scheduler's step.
            step = (
                vars(each).get("last_epoch", 0) if isinstance(each, LRScheduler) else 0
            )
            if not kept.summary.is_complete and 0 < step == kept.state.steps - 1:
                each.step()
        if self._trainee.balancing is not None and kept.schedulers:
            self._trainee.balancing.kept_schedulers.load(*kept.schedulers)

    def check_schedulers(self, wrapper: torch.optim.Optimizer) -> None:
        """Before the second step after `restore`, name the schedulers that it missed.

        By then the script has set any scheduler itself, or has let the sampler do so.
        """
        if self._watcher is None or self._run.steps < self._schedulers_due:
            return
        self._schedulers_due = sys.maxsize
        _, optimizers, _, balancing, objects = self._trainee
        exempt, counts = list(objects), [self._run.steps]
        if balancing is not None:
            exempt += balancing.schedules.current
            counts += balancing.steps, balancing.epoch
        if self._fabric.rank == 0:
            self._warn(
                f"{type(each).__name__} was not kept across the restart, so unless the "
                "script has set it, its learning rates are out of date: pass it to "
                "keep_across_restarts()"
                for each in find_stale_schedulers(
                    [wrapper, *optimizers], exempt, counts
                )
            )

    def _check_frozen(self, expected: str) -> None:
        if self._fabric.gather(self._describe_frozen())[0] != expected:
            raise ConfigError(
                "the frozen parameters differ from those before the restart: load or "
                "seed them, or pass the model to keep_across_restarts()"
            )

    def _describe_frozen(self) -> str:
        frozen = [p for p in self._trainee.module.parameters() if not p.requires_grad]
        return " ".join(fingerprint(p.flatten()) for p in frozen)

    def watch(
        self,
        run: RescuableRun,
        offset: Callable[[], int],
        is_signalled: Callable[[], bool],
    ) -> None:
        """Begin a block; `offset` returns the global steps that its `run` lacks."""
        self._run, self._offset, self._progress = run, offset, run.progress
        self._model, self._frozen = (
            LocalModel(self._trainee.module),
            self._describe_frozen(),
        )
        if (balancing := self._trainee.balancing) is not None:
            balancing.begin_journal()
        self._is_signalled = is_signalled
        self._register.count_steps(run.steps)
        self._register.note_end(is_finished=False)
        self._watcher = Watcher(self._leave, self._rescue, is_signalled)

    @contextmanager
    def stepping(self) -> Iterator[None]:
        """Let a step that has been taken return, even if the sampler's wait fails.

        The script then updates its own state for that step before it is kept.
        """
        run, watcher = self._run, cast(Watcher, self._watcher)
        self._steps_before, self._is_torn = run.steps, True
        try:
            yield
        except Exception as error:
            is_lost = isinstance(error, _AfterStepError) or _is_lost_connection(error)
            if not (is_lost and run.steps > self._steps_before):
                raise
            self._error = error  # its frames hold the buffers of pending transfers
            watcher.note_failure(_first_line(error))
        finally:
            self._steps_before = sys.maxsize
        self._is_torn = False
        self._register.count_steps(run.steps)
        if self._is_holding:  # the restored state is now out of date
            self._is_holding = False
            self._keeper.release()

    def finish(self, state: RankState, global_steps: int) -> None:
        """Keep the last `state` of a block, with the averaged model of the module."""
        self._close()
        self._keep(self._capture(state, global_steps, is_complete=True))

    def note_end(self, *, has_stopped: bool) -> None:
        """Record whether a stop signal has ended the block that `finish` has kept."""
        self._has_ended = True
        self._register.note_end(is_finished=not has_stopped)

    def fail(self, error: BaseException) -> None:
        """Keep the state if another rank or a stop signal has caused the `error`.

        The signal may have ended a process on which the script depends.
        """
        if self._watcher is None:
            return
        self._watcher.close()
        if _is_lost_connection(error):
            self._leave(_first_line(error))
        is_whole = not (self._is_torn or self._run.is_damaged)
        if isinstance(error, PeerError) or (is_whole and self._is_signalled()):
            self._rescue()
        self._watcher, self._has_ended = None, True
        del self._run

    def _close(self) -> None:
        if self._watcher is not None:
            self._watcher.close()
            self._watcher = None
            del self._run

    def _leave(self, reason: str) -> NoReturn:
        """Keep the state, and end a process whose MPI library cannot be finalized."""
        is_main = threading.current_thread() is threading.main_thread()
        if is_main and self._run.steps > self._steps_before:
            raise _AfterStepError(reason)
        try:
            self._rescue()
            rank = self._fabric.rank
            printing.print_stderr(f"{MESSAGE_PREFIX}rank {rank} is stopped: {reason}")
            printing.flush()
        finally:
            os._exit(world.EXIT_RESTART)

    def _rescue(self) -> None:
        """Keep the state without communicating, if it is whole and has not diverged."""
        run, model = self._run, self._model
        state = run.own_state()
        if state is None or not all(x.isfinite().all() for x in model.values):
            return
        is_ahead = state.steps > run.steps
        global_steps = run.global_steps + self._offset()
        kept = self._capture(state, global_steps + is_ahead * self._fabric.size)
        kept.summary.is_averaging = is_ahead
        if (balancing := self._trainee.balancing) is not None:
            kept.summary.journal = balancing.journal(with_open_step=is_ahead)
        arrays = kept.state.arrays
        if merging.OUTER_GRADIENT in arrays:  # an average in flight has garbled it
            own = torch.from_numpy(model.flatten())
            arrays[merging.OUTER_GRADIENT] = arrays[merging.OUTER_MODEL] - own
        self._keep(kept)

    def _capture(
        self, state: RankState, global_steps: int, *, is_complete: bool = False
    ) -> KeptState:
        _, optimizers, settings, balancing, objects = self._trainee
        summary = Summary(
            *(self.origin, self._attempt, self._fabric.rank, self._fabric.size),
            *(state.steps, state.algorithm_steps, global_steps, is_complete),
            sampler=balancing.position_at(global_steps) if balancing else {},
            journal=None,
            frozen=self._frozen,
            progress=self._progress,
            algorithm=settings.spec.kind,
        )
        state = replace(
            state.portable_part(),
            model=self._model.live_state(),
            optimizers=list(map(shards.stored_state, optimizers)),
        )
        kept = KeptState(summary, state, list(map(_state_of, objects)))
        if balancing is not None:
            snapshots = balancing.kept_schedulers.snapshots
            kept.schedulers = balancing.scheduler_marks(), snapshots
        return kept

    def _keep(self, kept: KeptState) -> None:
        try:
            with keeper.create_file() as file:
                kept.write(file)
                self._keeper.store(file)
        except Exception as error:  # noqa: BLE001 (an object can raise anything)
            world.warn_once(
                f"rank {self._fabric.rank} cannot keep its state in memory ({error}): "
                "a restart resumes from other ranks, or from the last checkpoint"
            )


def exit_for_restart() -> NoReturn:
    """End a script after its block, which SIGTERM would otherwise have cut short."""
    gc.freeze()  # all nodes would wait while the interpreter takes PyTorch apart
    raise SystemExit(world.EXIT_RESTART)


def _state_of(each: Any) -> object:
    return each.state_dict() if hasattr(each, "load_state_dict") else each


def _first_line(error: BaseException) -> str:
    return str(error).partition("\n")[0] or type(error).__name__


def _is_lost_connection(error: BaseException) -> bool:
    """Return whether MPI, NCCL or ``torch.distributed`` has raised an error."""
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    raiser = str(frames[-1].f_globals.get("__name__")) if frames else ""
    return isinstance(error, FabricError) or (
        isinstance(error, RuntimeError)
        and raiser.startswith(("mpi4py.", "torch.distributed.distributed_c10d"))
    )
