"""The `BatchSystem` implementation for the local job queue."""

import os
import platform
import signal
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from dsgd_bench.batch import script, states
from dsgd_bench.batch.base import Answer
from dsgd_bench.batch.groups import Group, Order
from dsgd_bench.batch.local import supervisor, tickets
from dsgd_bench.batch.local.tickets import Ticket
from dsgd_bench.batch.records import Record
from dsgd_bench.errors import LaunchError
from dsgd_bench.io import files

TEMPLATE = Path(__file__).with_name("job.sh.j2")

LOG = "job.log"
"""File in a job's folder with the job's output, accumulated over restarts."""


class LocalQueue:
    """`BatchSystem` that runs jobs as local processes, one at a time.

    A job's id is the PID of its supervisor, so ``kill ID`` cancels the job.
    """

    name = "the local queue"

    @property
    def cluster(self) -> str:
        return platform.node()

    def render(self, order: Order, group: Group, folder: Path) -> str:
        return script.fill(TEMPLATE, script.values(order, group, folder))

    def withheld(self, script: str) -> dict[str, str]:  # noqa: ARG002 - hides nothing
        return {}

    def submit(self, folder: Path, record: Record) -> Answer:
        ticket = tickets.draw(record.name)
        try:
            number = _started(folder, ticket)
        except OSError as error:
            ticket.give_back()
            raise LaunchError(
                f"the job's supervisor process cannot be started ({error}): stop some "
                "other processes, or free some space"
            ) from None
        ticket.leave()
        return Answer(str(number), cluster=self.cluster)

    def states(self, found: Mapping[Path, Record]) -> dict[Path, str]:
        queue = tickets.jobs()
        return {path: self._state(path, found[path], queue) for path in found}

    def _state(self, folder: Path, record: Record, queue: list[str]) -> str:
        """Return the state of a job, given the names of the live jobs in order."""
        if record.name in queue:
            return states.RUNNING if record.name == queue[0] else states.PENDING
        with suppress(OSError):
            ended = files.read_text(folder / supervisor.ENDED)
            return ended if ended in supervisor.HOW else states.GONE
        here = record.cluster == self.cluster
        return states.GONE if here else f"may be alive (on {record.cluster})"

    def how_to_find(self, folder: Path, record: Record) -> str:
        return (
            f"check with `dsgd-bench status` on {record.cluster}; if that host no "
            f"longer exists, remove the folder {folder} and submit again"
        )

    def unknown(self, folder: Path, record: Record, state: str) -> str:
        return f"the job {record.job} {state}: {self.how_to_find(folder, record)}"


def _started(folder: Path, ticket: Ticket) -> int:
    """Start the job's supervisor as a detached process and return its PID."""
    os.set_inheritable(ticket.descriptor, True)
    words = [str(folder), str(ticket.path), str(ticket.descriptor)]
    append = os.O_WRONLY | os.O_CREAT | os.O_APPEND
    return os.posix_spawn(
        sys.executable,
        [sys.executable, "-P", "-m", supervisor.__name__, *words],
        os.environ,
        file_actions=[
            (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
            (os.POSIX_SPAWN_OPEN, 1, str(folder / LOG), append, 0o666),
            (os.POSIX_SPAWN_DUP2, 1, 2),
        ],
        setsid=True,
        setsigmask=[signal.SIGTERM],  # blocked until the handler is installed
    )
