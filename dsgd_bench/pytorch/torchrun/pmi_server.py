"""The process that serves version 1 of the Process Management Interface to one rank.

Its first line to the rank is empty once all ranks have joined, or else an error
message. The rank then hands the socket to its MPI library. If the job fails, the reason
goes to a pipe, so that the rank can save its state before it is stopped.

The servers exchange heartbeats, because torchrun does not watch other nodes' ranks.
"""

import json
import os
import select
import signal
import socket
import sys
import time
from contextlib import closing, suppress

from dsgd_bench.errors import LaunchError
from dsgd_bench.host import shared_memory
from dsgd_bench.io import printing
from dsgd_bench.pytorch.torchrun.attempt import Attempt
from dsgd_bench.pytorch.torchrun.placement import (
    JOIN_VARIABLE,
    Placement,
    has_shared_store,
)
from dsgd_bench.pytorch.torchrun.store import StoreClient

STORE_SECONDS = 60.0
"""Time after which a store that does not answer counts as lost, while ranks join."""

MIN_POLL_SECONDS, MAX_POLL_SECONDS, POLL_FRACTION = 2e-3, 0.2, 0.1
"""A server that waits for others sleeps for a fraction of the time already waited."""

NOTICE_SECONDS = 2.0
"""Time for which a rank outlives a failure, so that torchrun sees the cause first."""

ABORT_SECONDS = 0.2
"""Time in which a rank that has called ``MPI_Abort`` may exit with its own status."""

TERMINATION_SECONDS = 30.0
"""Time between SIGTERM and SIGKILL, which torchrun also grants."""

IGNORED_SIGNALS = ("SIGHUP", "SIGINT", "SIGTERM", "SIGUSR1", "SIGUSR2")
"""Batch systems send these to all processes, and the rank may survive them."""

FIXED_REPLIES = {
    "init": "response_to_init pmi_version=1 pmi_subversion=1 rc=0",
    "get_maxes": "maxes kvsname_max=256 keylen_max=64 vallen_max=1024 rc=0",
    "get_appnum": "appnum appnum=0 rc=0",
}


class RankEndedError(LaunchError):
    """The server's own rank has ended without finalizing MPI."""


class PmiServer:
    """Serves the rank at the other end of `channel`, which is the process `pid`."""

    def __init__(
        self, channel: socket.socket, notices: int, place: Placement, pid: int
    ) -> None:
        self._channel, self._place, self._pid = channel, place, pid
        self._notices, self._received, self._has_joined = notices, b"", False

    def run(self) -> None:
        """Serve until the rank has finalized MPI, or else see to it that it ends."""
        place = self._place
        try:
            with closing(self._connect()) as store:
                attempt = Attempt(store, place)
                try:
                    self._serve(attempt, store)
                except LaunchError as error:
                    attempt.fail(str(error))
                    raise
        except RankEndedError:
            self._channel.close()
            self._stop_rank("", ABORT_SECONDS)
        except LaunchError as error:
            self._stop_rank(str(error))
        except OSError as error:
            self._stop_rank(
                f"torchrun's store at {place.host}:{place.port} is not reachable "
                f"({error.strerror or error}): see the output of the first node"
            )

    def _connect(self) -> StoreClient:
        """Connect to the store, which rank 0 may have yet to start."""
        place, started = self._place, time.monotonic()
        while (waited := time.monotonic() - started) < place.join_seconds:
            try:
                return StoreClient(place.host, place.port, STORE_SECONDS)
            except ConnectionRefusedError:
                if has_shared_store():
                    raise
            self._pause(waited)
        raise LaunchError(
            f"rank 0 has not joined the MPI job within {place.join_seconds} s: see its "
            f"output, or allow more time with {JOIN_VARIABLE}"
        )

    def _serve(self, attempt: Attempt, store: StoreClient) -> None:
        attempt.join(self._pause)
        store.set_timeout(self._place.detection_seconds)
        self._has_joined = True
        self._send("")
        while (request := self._next_request(attempt)).get("cmd") != "finalize":
            self._send(f"cmd={self._reply(request, attempt)}")
        with suppress(OSError):  # the first node may have finished already
            attempt.finalize(self._pause)
        self._send("cmd=finalize_ack rc=0")

    def _reply(self, request: dict[str, str], attempt: Attempt) -> str:
        command, key = request.get("cmd", ""), request.get("key", "")
        if command in FIXED_REPLIES and request.get("pmi_version", "1") == "1":
            return FIXED_REPLIES[command]
        if command == "get_my_kvsname":
            return f"my_kvsname kvsname={attempt.job_name} rc=0"
        if command == "get_universe_size":
            return f"universe_size size={self._place.size} rc=0"
        if command == "put":
            attempt.set(f"pmi/{key}", request.get("value", ""))
            return "put_result rc=0"
        if command == "get":
            is_mapping = key == "PMI_process_mapping"
            value = (
                attempt.process_mapping() if is_mapping else attempt.get(f"pmi/{key}")
            )
            found = "-1 msg=not_found" if value is None else f"0 value={value}"
            return f"get_result rc={found}"
        if command == "barrier_in":
            attempt.barrier(self._pause)
            return "barrier_out rc=0"
        if command == "abort":
            raise RankEndedError(f"rank {self._place.rank} has aborted the MPI job")
        raise LaunchError(
            f"the MPI library needs more than torchrun offers (PMI request {command!r})"
            ": start the script with mpiexec or srun"
        )

    def _next_request(self, attempt: Attempt) -> dict[str, str]:
        while b"\n" not in self._received:
            attempt.beat()
            self._receive(attempt.beat_seconds)
        line, _, self._received = self._received.partition(b"\n")
        fields = (word.partition("=") for word in line.decode("latin-1").split())
        return {name: value for name, _, value in fields}

    def _pause(self, waited: float) -> None:
        seconds = max(POLL_FRACTION * waited, MIN_POLL_SECONDS)
        self._receive(min(seconds, MAX_POLL_SECONDS))

    def _receive(self, timeout: float) -> None:
        poller = select.poll()  # select() fails for descriptors above 1023
        poller.register(self._channel, select.POLLIN)
        data = None
        if poller.poll(1000 * timeout):
            data = b""
            with suppress(OSError):
                data = self._channel.recv(2**16)
            self._received += data
        if data == b"" or not self._is_rank_alive():  # its children share the socket
            raise RankEndedError(f"rank {self._place.rank} has died")

    def _send(self, line: str) -> None:
        with suppress(OSError):  # the next receive notices that the rank has ended
            self._channel.sendall(f"{line}\n".encode("latin-1", "replace"))

    def _is_rank_alive(self) -> bool:
        return os.getppid() == self._pid

    def _outlives(self, seconds: float) -> bool:
        """Wait for the rank's end; return whether it is still alive after `seconds`."""
        end = time.monotonic() + seconds
        while self._is_rank_alive() and time.monotonic() < end:
            time.sleep(MAX_POLL_SECONDS / 4)
        return self._is_rank_alive()

    def _stop_rank(self, reason: str, delay: float = NOTICE_SECONDS) -> None:
        """End the rank, which could otherwise wait in MPI forever."""
        if not self._has_joined:
            self._send(reason)
            return
        with suppress(OSError):
            os.write(self._notices, reason.encode())
        if self._outlives(delay):
            if reason:
                rank = self._place.rank
                printing.print_stderr(f"dsgd-bench: rank {rank} is stopped: {reason}")
            with suppress(ProcessLookupError):
                os.kill(self._pid, signal.SIGTERM)
                if self._outlives(TERMINATION_SECONDS):
                    os.kill(self._pid, signal.SIGKILL)
        self._outlives(TERMINATION_SECONDS)
        shared_memory.remove_leftovers_of(self._pid)  # it has not called MPI_Finalize


def main() -> None:
    """Serve the socket, pipe, placement and process that the command line names."""
    for name in IGNORED_SIGNALS:
        signal.signal(signal.Signals[name], signal.SIG_IGN)
    descriptor, notices, place, pid = json.loads(sys.argv[-1])
    with socket.socket(fileno=descriptor) as channel:
        PmiServer(channel, notices, Placement(*place), pid).run()


if __name__ == "__main__":
    main()
