"""Supervisor of a local job, which queues it, runs it and enforces its time limit.

``submit`` starts it as ``python -P -m dsgd_bench.batch.local.supervisor FOLDER TICKET
DESCRIPTOR``, in a new session so that it outlives the terminal. SIGTERM cancels the
job. The supervisor never polls while trials run, since that would disturb their timing.
"""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from dsgd_bench.batch import job_env, records
from dsgd_bench.batch.local import VARIABLES, tickets
from dsgd_bench.batch.local.tickets import Ticket
from dsgd_bench.batch.script import SCRIPT_FILE
from dsgd_bench.errors import DsgdError
from dsgd_bench.io import files, printing
from dsgd_bench.spec.batch import parse_time_limit

OUTCOME_FILE = "ended.txt"
"""File in the folder of an ended job, which contains one of `OUTCOMES`."""

COMPLETED, FAILED, CANCELLED = "completed", "failed", "cancelled"
REQUEUED_OUTCOMES = STOPPED, TIMEOUT = "stopped", "timeout"
OUTCOMES = (COMPLETED, FAILED, CANCELLED, *REQUEUED_OUTCOMES)
"""Possible outcomes of a job script; after `REQUEUED_OUTCOMES`, the job is requeued."""

EXIT_TARGET_MISSED = 4
"""Exit status of a script whose trials have finished, some without their target."""

EXIT_STOPPED = 75
"""Exit status of a script whose trials were stopped and can be resumed."""

CANCEL_GRACE_SECONDS = 30
"""Grace period for the trials of a cancelled job to stop, the same as in Slurm."""

KILL_GRACE_SECONDS = 10
"""Seconds between sending SIGTERM and SIGKILL to a script."""

MAX_ALARM_SECONDS = 2**31 - 1
"""Maximum number of seconds that `signal.alarm` accepts."""


class JobSupervisor:
    """Supervisor that runs the script of one job and requeues it when needed."""

    def __init__(self, folder: Path, ticket: Ticket) -> None:
        self._folder = folder
        self._ticket = ticket
        self._stop_file = folder / "STOP"
        self._process: subprocess.Popen[bytes] | None = None
        self._running = False
        self._outcome = ""
        self._next_signal = signal.SIGTERM

    def supervise(self) -> None:
        """Run the job to its end and record the outcome."""
        signal.signal(signal.SIGTERM, self._cancel)
        signal.signal(signal.SIGALRM, self._terminate)
        try:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
            outcome = self._run()
        except KeyboardInterrupt:
            outcome = CANCELLED
        except (DsgdError, OSError) as error:
            printing.print_stderr(f"dsgd-bench: {error}")
            outcome = FAILED
        with suppress(OSError):
            files.write_text(self._folder / OUTCOME_FILE, outcome)
        self._ticket.release()

    def _run(self) -> str:
        """Run the script until it needs no requeue or has no restarts left."""
        record = records.read_record(self._folder)
        seconds = parse_time_limit(record.time)
        outcome = ""
        for restarts in range(record.restarts + 1):
            if restarts:  # requeue behind the jobs that have been waiting
                previous, self._ticket = self._ticket, tickets.enqueue(record.name)
                previous.release()
            self._ticket.wait()
            outcome = self._run_once(record.name, restarts, seconds)
            if outcome not in REQUEUED_OUTCOMES:
                break
        return outcome

    def _run_once(self, name: str, restarts: int, seconds: int) -> str:
        """Run the script once within the time limit and return the outcome."""
        now = datetime.now().astimezone()
        variables = {
            VARIABLES.job: name,
            VARIABLES.restarts: str(restarts),
            VARIABLES.end: str(int(now.timestamp()) + seconds),
            job_env.STOP_VARIABLE: str(self._stop_file),
        }
        when = now.isoformat(timespec="seconds")
        printing.print_line(f"job {os.getpid()}, {when}, restarts: {restarts}")
        printing.flush()
        self._stop_file.unlink(missing_ok=True)
        self._outcome, self._next_signal, self._running = "", signal.SIGTERM, True
        signal.alarm(min(seconds, MAX_ALARM_SECONDS))
        self._process = subprocess.Popen(
            ["bash", self._folder / SCRIPT_FILE],
            env={**os.environ, **variables},
            stdin=subprocess.DEVNULL,
            start_new_session=True,
            # if this process is killed, the next job still waits for the script
            pass_fds=[self._ticket.descriptor],
        )
        status = self._process.wait()
        signal.alarm(0)
        self._signal(signal.SIGKILL)  # clean up any processes that it left running
        self._process, self._running = None, False
        if status in (0, EXIT_TARGET_MISSED):
            return COMPLETED
        return self._outcome or (STOPPED if status == EXIT_STOPPED else FAILED)

    def _cancel(self, *_: object) -> None:
        """Ask the trials to stop, or leave the queue if the job is still pending."""
        if not self._running:
            raise KeyboardInterrupt
        self._outcome = CANCELLED
        self._stop_file.touch()
        signal.alarm(CANCEL_GRACE_SECONDS)

    def _terminate(self, *_: object) -> None:
        """Terminate a script that is out of time: SIGTERM first, then SIGKILL."""
        self._outcome = self._outcome or TIMEOUT
        self._signal(self._next_signal)
        self._next_signal = signal.SIGKILL
        signal.alarm(KILL_GRACE_SECONDS)

    def _signal(self, number: signal.Signals) -> None:
        """Send a signal to the script's process group."""
        if self._process:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, number)


if __name__ == "__main__":
    JobSupervisor(
        Path(sys.argv[1]), Ticket(Path(sys.argv[2]), int(sys.argv[3]))
    ).supervise()
