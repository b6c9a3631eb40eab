"""The register of the training runs under one torchrun, and of their kept states.

torchrun may start a wrapper that trains several times, and a script may do so itself.
Each run keeps its state under its own name. The register also counts the steps of the
current run, so that a restart can report the steps lost in a kill. Like a state, it is
a file in memory that outlives the rank.
"""

import json
import os
import shlex
import struct
import sys
import time
import uuid
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, BinaryIO, NamedTuple, Self

import torch

from dsgd_bench.host import environment
from dsgd_bench.io.escape import printable
from dsgd_bench.pytorch.torchrun import keeper, placement

STEPS = struct.Struct("q")
"""The start of the file: the steps of the last run. One line of JSON follows."""

MAX_WAITING_STATES = 2
"""Most states of other runs that stay in memory, since the script may return."""

EXIT_SECONDS, POLL_SECONDS = 30.0, 0.1
"""Time to wait for a rank that has outlived its wrapper, and still writes its state."""

AMBIGUOUS = (
    "several runs have the same command line and hyperparameters, so their states "
    "cannot be told apart"
)
FREED = "the state was freed when a later run began"
NOT_KEPT = "no rank could keep that state"


@dataclass
class RunEntry:
    """One call of ``keep_across_restarts``.

    Attributes
    ----------
    command, hyperparameters : list of str, str
        The script's arguments, and those of its optimizers. They identify the run.
    size, attempt : int, str
        As in `Summary`.
    launch, process : list of int
        The PID and the start time of the process that torchrun has started, and of the
        rank. torchrun's own count of restarts omits those for a joining node.
    name : str
        The name under which the state is kept.
    steps : int
        The steps that the rank has taken.
    is_finished : bool
        Whether the block has ended without a stop signal.
    obstacle : str
        The reason for which the state cannot be restored, if one is known.
    """

    command: list[str]
    hyperparameters: str
    size: int
    attempt: str
    launch: list[int | None]
    process: list[int | None]
    name: str = field(default_factory=lambda: uuid.uuid4().hex[:8])
    steps: int = 0
    is_finished: bool = False
    obstacle: str = ""

    @classmethod
    def begin(
        cls, optimizers: Sequence[torch.optim.Optimizer], size: int, attempt: str
    ) -> Self:
        """Return the entry of the run that this process begins."""
        values = [
            (type(each).__name__, key, value)
            for each in optimizers
            for key, value in sorted(each.defaults.items())
            if isinstance(value, int | float | tuple)
        ]
        pids = placement.find_launched(), os.getpid()
        launch, process = ([pid, keeper.start_time(pid)] for pid in pids)
        return cls(list(sys.argv), str(values), size, attempt, launch, process)

    @property
    def identity(self) -> tuple[list[str], str]:
        """A key that differs between the runs of a sweep."""
        return self.command, self.hyperparameters

    def may_continue(self, earlier: "RunEntry") -> bool:
        """Return whether this can be a job's only run, restarted with other values.

        Arguments and learning rates may depend on the number of ranks.
        """
        is_alike = self.hyperparameters == earlier.hyperparameters
        compared = None if earlier.is_finished else 1
        return (
            self.launch != earlier.launch
            and self.command[:compared] == earlier.command[:compared]
            and (is_alike or self.size != earlier.size)
        )

    def __str__(self) -> str:
        return f"`{printable(shlex.join(self.command)):.100}`"


class History(NamedTuple):
    """The entries that concern a new run, from all ranks.

    Attributes
    ----------
    before : list of RunEntry
        The run itself before the restart.
    others : list of RunEntry
        Other runs that were interrupted.
    """

    before: list[RunEntry]
    others: list[RunEntry]


class RunRegister:
    """The register of this local rank under the torchrun with the PID `agent`.

    Attributes
    ----------
    run : RunEntry
        The current run, which `enter` adds to the register.
    """

    def __init__(self, agent: int, run: RunEntry) -> None:
        self._agent, self.run = agent, run
        self._local_rank = environment.read_integer("LOCAL_RANK") or 0
        self._file = self._open()
        self._runs: list[RunEntry] = []
        if data := self._read():
            line = data[STEPS.size :].partition(b"\n")[0]
            self._runs = [RunEntry(**each) for each in json.loads(line)]
            (self._runs[-1].steps,) = STEPS.unpack_from(data)

    def _open(self) -> BinaryIO:
        holder = keeper.Keeper(self._agent, self._local_rank, "register")
        if (file := holder.fetch()) is None:
            holder.store(file := keeper.create_file())
        return file

    def _read(self) -> bytes:
        return os.pread(self._file.fileno(), os.fstat(self._file.fileno()).st_size, 0)

    def keeper_of(self, run: RunEntry) -> keeper.Keeper:
        """Return the keeper of a run's state."""
        return keeper.Keeper(self._agent, self._local_rank, run.name)

    def enter(self, gather: Callable[[Any], Sequence[Any]]) -> History:
        """Add the run, under the name of any earlier state of it; collective."""
        run, runs = self.run, self._runs
        if runs and runs[-1].launch != run.launch:
            _wait_for_exit(*runs[-1].process)
        is_only_run = max(gather(len(runs))) == 1
        before = next((each for each in runs if each.identity == run.identity), None)
        if before is None and runs and is_only_run and run.may_continue(runs[0]):
            before = runs[0]
        if before is not None:
            runs.remove(before)
            run.name = before.name
            if before.launch == run.launch:  # torchrun has restarted nothing
                run.obstacle, before = AMBIGUOUS, None
        found = [each for each in gather(before) if each is not None]
        if run.obstacle or any(each.obstacle == AMBIGUOUS for each in found):
            self.keeper_of(run).release()
        self._free_states()
        others = [x for x in runs if x.steps and not (x.is_finished or x.obstacle)]
        runs.append(run)
        run.steps = before.steps if before else 0
        self._write()
        return History(found, [each for own in gather(others) for each in own])

    def _free_states(self) -> None:
        """Free the states of the runs that the script has left behind."""
        kept = [each for each in self._runs if each.obstacle != FREED]
        for age, each in enumerate(reversed(kept)):
            is_done = each.is_finished and each.launch == self.run.launch
            if is_done or age >= MAX_WAITING_STATES:
                self.keeper_of(each).release()
                each.obstacle = FREED

    def count_steps(self, steps: int) -> None:
        """Record the steps of the current run."""
        self.run.steps = steps
        os.pwrite(self._file.fileno(), STEPS.pack(steps), 0)

    def note_end(self, *, is_finished: bool) -> None:
        """Record whether the current run has ended without a stop signal."""
        self.run.is_finished = is_finished
        self._write()

    def _write(self) -> None:
        line = json.dumps([vars(each) for each in self._runs]).encode() + b"\n"
        os.pwrite(self._file.fileno(), STEPS.pack(self.run.steps) + line, 0)


def _wait_for_exit(pid: int | None, started: int | None) -> None:
    deadline = time.monotonic() + EXIT_SECONDS
    while pid and keeper.start_time(pid) == started and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
