"""A process's place in a torchrun job, from its environment."""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Self

from dsgd_bench.errors import LaunchError
from dsgd_bench.host import environment

JOIN_VARIABLE, JOIN_SECONDS = "DSGD_BENCH_JOIN_SECONDS", 600
"""Variable and default of the time for which a rank waits for the others to join."""

DETECTION_VARIABLE, DETECTION_SECONDS = "DSGD_BENCH_DETECTION_SECONDS", 60
"""Variable and default of the time after which a silent node counts as lost."""

NUMBERS = ("RANK", "WORLD_SIZE", "GROUP_RANK", "LOCAL_WORLD_SIZE", "MASTER_PORT")

AGENT_COMMAND = re.compile(rb"(^|[/\0])(torchrun|torch\.distributed\.(run|launch))\0")


def is_active() -> bool:
    """Return whether torchrun has started this process or one of its ancestors."""
    return environment.TORCHRUN_VARIABLE in os.environ


def has_shared_store() -> bool:
    """Return whether torchrun serves a store at ``MASTER_ADDR`` and ``MASTER_PORT``."""
    return is_active() and os.environ.get("TORCHELASTIC_USE_AGENT_STORE") == "True"


def restarts_failed_ranks() -> bool:
    """Return whether torchrun was started with ``--max-restarts``."""
    return is_active() and bool(environment.read_integer("TORCHELASTIC_MAX_RESTARTS"))


def elastic_warnings() -> list[str]:
    """Return a warning for each setting of torchrun that keeps nodes from changing."""
    messages = []
    if not restarts_failed_ranks():
        messages.append(
            "torchrun allows no restart, so the loss of a node ends the job and its "
            "state in memory: start it with --max-restarts, such as 100"
        )
    if has_shared_store() and (environment.read_integer("GROUP_WORLD_SIZE") or 1) > 1:
        messages.append(
            "torchrun shares its store between restarts, so a node may be unable to "
            "join: set TORCH_DISABLE_SHARE_RDZV_TCP_STORE=1 on all nodes"
        )
    return messages


def agent_pid() -> int | None:
    """Return the PID of this process's parent, if it is known to be torchrun itself."""
    return os.getppid() if find_agent() == os.getppid() else None


def find_agent() -> int | None:
    """Return the PID of the nearest ancestor that is torchrun, if it is known."""
    return _descent()[0]


def find_launched() -> int:
    """Return the PID that torchrun has started: this process's, or its wrapper's."""
    return _descent()[1]


def _descent() -> tuple[int | None, int]:
    child, pid = os.getpid(), os.getppid()
    with suppress(OSError):
        while not AGENT_COMMAND.search(Path(f"/proc/{pid}/cmdline").read_bytes()):
            status = Path(f"/proc/{pid}/stat").read_bytes()
            child, pid = pid, int(status.rpartition(b")")[2].split()[1])
        return pid, child
    return None, os.getpid()


def count_children(pid: int) -> int | None:
    """Return the number of a process's children that have not ended, if it is known."""
    count = 0
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError, ValueError):
            state, parent = path.read_bytes().rpartition(b")")[2].split()[:2]
            count += int(parent) == pid and state != b"Z"
    return count or None


class Placement(NamedTuple):
    """A rank, its node, and the store through which it finds the others.

    Rank 0 serves that store unless torchrun shares its own.
    """

    rank: int
    size: int
    node: int
    node_size: int
    port: int
    host: str
    join_seconds: int
    agent: int | None
    detection_seconds: int = DETECTION_SECONDS
    serves_store: bool = False

    @classmethod
    def read(cls) -> Self:
        """Return this process's place; raise `LaunchError` if it cannot join."""
        for name in (*NUMBERS, "MASTER_ADDR"):
            if not os.environ.get(name):
                raise LaunchError(
                    f"torchrun's variable {name} is not set: do not remove it"
                )
        rank, size, node, node_size, port = (
            environment.read_integer(name) or 0 for name in NUMBERS
        )
        seconds = environment.read_integer(JOIN_VARIABLE) or JOIN_SECONDS
        host = os.environ["MASTER_ADDR"]
        place = cls(rank, size, node, node_size, port, host, seconds, agent_pid())
        return place._replace(
            detection_seconds=_read_detection_seconds(),
            serves_store=rank == 0 and not has_shared_store(),
        )


def _read_detection_seconds() -> int:
    text = os.environ.get(DETECTION_VARIABLE) or str(DETECTION_SECONDS)
    if not re.fullmatch("[1-9][0-9]{0,5}", text):
        raise LaunchError(
            f"{DETECTION_VARIABLE} is {environment.quote_value(text)}: set it to a "
            "whole number of seconds from 1 to 999999"
        )
    return int(text)
