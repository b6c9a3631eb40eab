"""A file in memory that outlives its rank, but not the node's torchrun.

The file has no name. A small process, the keeper, holds it open and passes it to the
rank's successor over an abstract Unix socket. The kernel therefore frees the memory
however the job ends. The keeper runs this file alone, so it imports no other module of
the package.
"""

import os
import select
import socket
import struct
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

POLL_SECONDS = 0.2
"""Interval at which the keeper checks that torchrun still runs."""

ANSWER_SECONDS = 60.0

RELEASE = b"R"
CREDENTIALS = struct.Struct("3i")

_keepers: list["subprocess.Popen[bytes]"] = []  # they end after the interpreter


def create_file() -> BinaryIO:
    """Return an empty file in memory that has no name."""
    if hasattr(os, "memfd_create"):  # unlike /dev/shm, it has no size limit
        return os.fdopen(os.memfd_create("dsgd-bench-state"), "w+b")
    return tempfile.TemporaryFile(dir="/dev/shm")


class Keeper:
    """The keeper of the file `name` of a `local_rank` of torchrun, the PID `agent`."""

    def __init__(self, agent: int, local_rank: int, name: str) -> None:
        self._agent, self._started = agent, start_time(agent)
        namespace = Path("/proc/self/ns/pid").readlink()
        owner = f"{namespace}-{agent}-{self._started}-{local_rank}"
        self._address = f"\0dsgd-bench-{owner}-{name}"

    def store(self, file: BinaryIO) -> None:
        """Keep a file in place of the earlier one."""
        file.flush()
        self.release()
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(self._address)
            listener.listen()
            descriptors = listener.fileno(), file.fileno()
            arguments = map(str, (*descriptors, self._agent, self._started))
            keeper = subprocess.Popen(
                [sys.executable, "-I", "-S", __file__, *arguments],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                pass_fds=descriptors,
                start_new_session=True,  # torchrun kills the rank's process group
            )
        _keepers.append(keeper)

    def fetch(self) -> BinaryIO | None:
        """Return the file, which stays kept, or None if there is none."""
        with suppress(OSError), self._connect() as connection:
            for descriptor in socket.recv_fds(connection, 1, 1)[1]:
                os.set_inheritable(descriptor, False)
                return os.fdopen(descriptor, "r+b")
        return None

    def release(self) -> None:
        """End the keeper, if there is one."""
        with suppress(OSError), self._connect() as connection:
            connection.sendall(RELEASE)
            while connection.recv(1):
                pass

    def _connect(self) -> socket.socket:
        connection = socket.socket(socket.AF_UNIX)
        try:
            connection.settimeout(ANSWER_SECONDS)
            connection.connect(self._address)
            _require_same_user(connection)
        except OSError:
            connection.close()
            raise
        return connection


def _require_same_user(connection: socket.socket) -> None:
    """Raise `PermissionError` for another user, whom no file mode keeps out."""
    peer = connection.getsockopt(
        socket.SOL_SOCKET, socket.SO_PEERCRED, CREDENTIALS.size
    )
    if CREDENTIALS.unpack(peer)[1] != os.geteuid():
        raise PermissionError


def start_time(pid: int) -> int | None:
    """Return when a process has started, or None if it has ended."""
    with suppress(OSError):
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        return None if fields[0] == b"Z" else int(fields[19])
    return None


def _serve(descriptor: int, file: int, agent: int, started: int) -> None:
    """Pass the file to every caller, until one releases it or torchrun has ended."""
    listener, poller = socket.socket(fileno=descriptor), select.poll()
    poller.register(listener, select.POLLIN)
    while start_time(agent) == started:
        if not poller.poll(1000 * POLL_SECONDS):
            continue
        with suppress(OSError), listener.accept()[0] as connection:
            _require_same_user(connection)
            connection.settimeout(ANSWER_SECONDS)
            socket.send_fds(connection, [b"F"], [file])
            if connection.recv(1) == RELEASE:
                listener.close()  # the caller binds the address next
                return


if __name__ == "__main__":
    _serve(*map(int, sys.argv[1:]))
