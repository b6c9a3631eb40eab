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
from dsgd_bench.batch.script import SCRIPT
from dsgd_bench.errors import DsgdError
from dsgd_bench.io import files, printing
from dsgd_bench.spec.batch import LocalSpec

ENDED = "ended.txt"
"""File in the folder of an ended job, which contains one of the outcomes in `HOW`."""

COMPLETED, FAILED, CANCELLED = "completed", "failed", "cancelled"
AGAIN = STOPPED, TIMEOUT = "stopped", "timeout"
HOW = (COMPLETED, FAILED, CANCELLED, *AGAIN)
"""Possible outcomes of a job script; those in `AGAIN` cause the job to be requeued."""

GO_ON = 75
"""Exit status of a script whose trials were stopped and can be resumed."""

STOPPING_SECONDS = 30
"""Grace period for the trials of a cancelled job to stop, the same as in Slurm."""

ENDING_SECONDS = 10
"""Seconds between sending SIGTERM and SIGKILL to a script."""

LONGEST = 2**31 - 1
"""Maximum number of seconds that `signal.alarm` accepts."""


class Keeper:
    """Supervisor that runs the script of one job and requeues it when needed.

    Parameters
    ----------
    folder : Path
        The folder of the job.
    ticket : Ticket
        Its place in the queue.
    """

    def __init__(self, folder: Path, ticket: Ticket) -> None:
        self._folder = folder
        self._ticket = ticket
        self._stop = folder / "STOP"
        self._process: subprocess.Popen[bytes] | None = None
        self._our_turn = False
        self._how = ""
        self._next = signal.SIGTERM

    def keep(self) -> None:
        """Run the job to its end and record the outcome."""
        signal.signal(signal.SIGTERM, self._cancel)
        signal.signal(signal.SIGALRM, self._end)
        try:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
            how = self._run()
        except KeyboardInterrupt:
            how = CANCELLED
        except (DsgdError, OSError) as error:
            printing.complain(f"dsgd-bench: {error}")
            how = FAILED
        with suppress(OSError):
            files.write_text(self._folder / ENDED, how)
        self._ticket.give_back()

    def _run(self) -> str:
        """Run the script until it needs no requeue or has no restarts left."""
        record = records.of_job(self._folder)
        seconds = LocalSpec(time=record.time).seconds
        how = ""
        for start in range(record.restarts + 1):
            if start:  # requeue behind the jobs that have been waiting
                before, self._ticket = self._ticket, tickets.draw(record.name)
                before.give_back()
            self._ticket.wait()
            how = self._run_once(record.name, start, seconds)
            if how not in AGAIN:
                break
        return how

    def _run_once(self, name: str, start: int, seconds: int) -> str:
        """Run the script once within the time limit and return the outcome."""
        now = datetime.now().astimezone()
        variables = {
            VARIABLES.job: name,
            VARIABLES.restarts: str(start),
            VARIABLES.end: str(int(now.timestamp()) + seconds),
            job_env.STOP: str(self._stop),
        }
        when = now.isoformat(timespec="seconds")
        printing.line(f"job {os.getpid()}, {when}, restarts: {start}")
        printing.flush()
        self._stop.unlink(missing_ok=True)
        self._how, self._next, self._our_turn = "", signal.SIGTERM, True
        signal.alarm(min(seconds, LONGEST))
        self._process = subprocess.Popen(
            ["bash", self._folder / SCRIPT],
            env={**os.environ, **variables},
            stdin=subprocess.DEVNULL,
            start_new_session=True,
            # if this process is killed, the next job still waits for the script
            pass_fds=[self._ticket.descriptor],
        )
        status = self._process.wait()
        signal.alarm(0)
        self._signal(signal.SIGKILL)  # clean up any processes that it left running
        self._process, self._our_turn = None, False
        if status == 0:
            return COMPLETED
        return self._how or (STOPPED if status == GO_ON else FAILED)

    def _cancel(self, *_: object) -> None:
        """Ask the trials to stop, or leave the queue if the job is still pending."""
        if not self._our_turn:
            raise KeyboardInterrupt
        self._how = CANCELLED
        self._stop.touch()
        signal.alarm(STOPPING_SECONDS)

    def _end(self, *_: object) -> None:
        """Terminate a script that is out of time: SIGTERM first, then SIGKILL."""
        self._how = self._how or TIMEOUT
        self._signal(self._next)
        self._next = signal.SIGKILL
        signal.alarm(ENDING_SECONDS)

    def _signal(self, number: signal.Signals) -> None:
        """Send a signal to the script's process group."""
        if self._process:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, number)


if __name__ == "__main__":
    Keeper(Path(sys.argv[1]), Ticket(Path(sys.argv[2]), int(sys.argv[3]))).keep()
