"""The parent process of a rank that the user's own ``srun`` or ``mpiexec`` started.

No dsgd-bench process outlives such a job, and a rank cannot record its own segmentation
fault. Each rank therefore forks before ``MPI_Init``. The parent sleeps until the rank
ends or a signal arrives, and records a failure or an interruption in the folder of the
current trial. The launcher sees only the parent, so it ends the job after that.

An MPI library that aborts tells the launcher itself, which kills the parent too. The
parent therefore forwards the rank's standard error, and records the library's message
as soon as it appears.
"""

import mmap
import os
import select
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple, NoReturn

from dsgd_bench.fabric.gpu import crash_notice
from dsgd_bench.host import environment, processes
from dsgd_bench.io import machine_faults, printing
from dsgd_bench.io.trial_folder import INTERRUPTED, UNWRITTEN_REASON, TrialFolder
from dsgd_bench.study.ranks import crash_output

EXIT_INTERRUPTED = 130

ENDING_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
"""Signals of Ctrl-C, ``scancel``, a time limit and preemption."""

WARNING_SIGNALS = (signal.SIGUSR1, signal.SIGUSR2, signal.SIGXCPU, signal.SIGCONT)
"""Signals that a batch system sends to the whole job, and that a rank may survive."""

GRACE_SECONDS = 0.5
"""Time within which a signal that was sent to the whole job reaches all processes."""

WARNING_SECONDS = 3.0
"""Time after one of the `WARNING_SIGNALS` in which it explains a rank's death."""

TAIL_BYTES = 2**16
"""Bytes of a rank's standard error that are searched for the cause of its death."""

ABORT_DELAY_VARIABLE = "OMPI_MCA_opal_abort_delay"
"""Seconds between Open MPI's announcement of an abort on standard error and the abort.

Without it, only the launcher prints a message, and it signals the ranks as for Ctrl-C.
"""

_shared = mmap.mmap(-1, 2**13)
"""The `_CurrentTrial`, in memory that a rank shares with its parent."""


class _CurrentTrial(NamedTuple):
    folder: TrialFolder
    description: str
    has_lease: bool


@contextmanager
def current_trial(
    folder: TrialFolder, description: str, *, has_lease: bool
) -> Iterator[None]:
    """Attribute this rank's death during the block, or after its error, to a trial."""
    fields = (str(folder.path.absolute()), description[:1000], "1" * has_lease, "")
    record = os.fsencode("\0".join(fields))
    _shared[1 : len(record) + 1] = record
    _shared[0] = 1
    yield
    _shared[0] = 0


def _read_current_trial() -> _CurrentTrial | None:
    if not _shared[0]:
        return None
    path, description, has_lease, _ = map(os.fsdecode, _shared[1:].split(b"\0", 3))
    return _CurrentTrial(TrialFolder(Path(path)), description, bool(has_lease))


def has_current_trial() -> bool:
    """Return whether this rank runs a trial inside the user's own MPI job."""
    return bool(_shared[0])


def print_continuation(cause: str) -> None:
    """Say how to continue after the current trial has failed, if there is one."""
    if not (trial := _read_current_trial()):
        return
    repair, effect = "", "continues past the failed algorithm"
    if fault := machine_faults.read_failure(cause).fault:
        repair, effect = f"{fault.remedy}, then ", "runs the missing ones"
    printing.print_stderr(
        f"dsgd-bench: {trial.description} has failed, which ends this MPI job; "
        f"{repair}run the same command again: it keeps the finished trials, "
        f"and {effect}"
    )


@contextmanager
def announced_aborts() -> Iterator[None]:
    """Make an Open MPI that is initialized in the block announce its aborts.

    The variable is removed afterwards, because it is not a setting to be recorded.
    """
    if ABORT_DELAY_VARIABLE in os.environ:
        yield
        return
    os.environ[ABORT_DELAY_VARIABLE] = "1"
    try:
        yield
    finally:
        del os.environ[ABORT_DELAY_VARIABLE]


def fork_rank() -> None:
    """Return in a child process, and supervise it in this one until the job ends.

    A process that has already loaded MPI or started threads cannot fork safely, and
    stays unsupervised.
    """
    if "mpi4py.MPI" in sys.modules or threading.active_count() > 1:
        return
    sys.stdout.flush()
    sys.stderr.flush()
    output, sink = os.pipe()
    signals = {*ENDING_SIGNALS, *WARNING_SIGNALS, signal.SIGCHLD}
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, signals)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if ignored, the status is lost
    if child := os.fork():
        os.close(sink)
        _Supervisor(child, output).run(signals)
    signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
    if not os.isatty(2):  # a terminal shows a progress bar
        os.dup2(sink, 2)
    os.close(sink)
    os.close(output)


class _Supervisor:
    """The parent of the rank `child`, whose standard error arrives at `output`."""

    def __init__(self, child: int, output: int) -> None:
        self._child, self._output = child, output
        self._name = f"rank {environment.launcher_rank() or 0}"
        self._wakeup, notify = os.pipe()
        self._sources = [output, self._wakeup]
        self._tail, self._oom_kills = b"", _count_oom_kills()
        self._received: dict[int, float] = {}
        for descriptor in (*self._sources, notify):
            os.set_blocking(descriptor, False)
        signal.set_wakeup_fd(notify)

    def run(self, signals: set[signal.Signals]) -> NoReturn:
        """Wait for the rank or for one of the blocked `signals`, and exit."""
        processes.die_with_parent(signal.SIGKILL)
        for number in signals:
            if signal.getsignal(number) != signal.SIG_IGN:  # respect nohup
                signal.signal(number, lambda *_: None)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, signals)
        status = self._wait()
        trial = _read_current_trial()
        if status is None or status < 0 or trial:
            status = self._explain_end(status, trial)
        os._exit(status)

    def _wait(self) -> int | None:
        """Return the rank's status, or None if the job is interrupted first."""
        while not self._received.keys() & ENDING_SIGNALS:
            ended, status = os.waitpid(self._child, os.WNOHANG)
            if ended:
                while self._poll(0.0):
                    pass
                return os.waitstatus_to_exitcode(status)
            self._poll(None)
        return None

    def _poll(self, seconds: float | None) -> bool:
        """Handle output and signals; return whether there were any within `seconds`."""
        ready, _, _ = select.select(self._sources, [], [], seconds)
        if self._wakeup in ready:
            numbers = os.read(self._wakeup, TAIL_BYTES)
            self._received |= dict.fromkeys(numbers, time.monotonic())
        if self._output in ready:
            if data := os.read(self._output, TAIL_BYTES):
                self._forward(data)
            else:
                self._sources.remove(self._output)
        return bool(ready)

    def _forward(self, data: bytes) -> None:
        last_line = self._tail.rpartition(b"\n")[2]
        self._tail = (self._tail + data)[-TAIL_BYTES:]
        line = crash_output.find_abort((last_line + data).decode(errors="replace"))
        trial = _read_current_trial() if line else None
        cause = f"the MPI library aborted on {self._name}"
        cause += f": {line}" * (not line.startswith(crash_output.DELAY_NOTICE))
        cause = machine_faults.with_host(crash_notice.explain_crash(cause))
        is_first = trial is not None and trial.folder.fail(cause)
        with suppress(OSError):
            while data:
                data = data[os.write(2, data) :]
        if trial and is_first:
            print_continuation(cause)
            _release_lease(trial._replace(has_lease=True))  # rank 0 is about to die

    def _explain_end(self, status: int | None, trial: _CurrentTrial | None) -> int:
        """Record why the rank has ended early; return this process's exit status."""
        if status is not None and -status in (*ENDING_SIGNALS, signal.SIGKILL):
            deadline = time.monotonic() + GRACE_SECONDS
            while (
                left := deadline - time.monotonic()
            ) > 0 and not self._interruption():
                self._poll(left)
        if number := self._interruption():
            name = signal.Signals(number).name
            if trial and not trial.folder.is_settled:
                trial.folder.fail(f"{INTERRUPTED}: {name} ended the job")
            # Launchers also send SIGTERM after a failure, which has its own message.
            is_external = (
                not _has_failed(trial.folder) if trial else number == signal.SIGINT
            )
            if is_external and not environment.launcher_rank():
                printing.print_stderr(
                    f"dsgd-bench: interrupted by {name}; finished trials are kept, "
                    "and the same command resumes the study"
                )
            if status is None:
                os.kill(self._child, signal.SIGKILL)
            _release_lease(trial)
            time.sleep(GRACE_SECONDS)  # the launcher kills all others when one exits
            return EXIT_INTERRUPTED
        status = status or 0
        cause = crash_notice.explain_crash(self._describe_death(status))
        cause = machine_faults.with_host(cause)
        if trial is None or trial.folder.fail(cause):
            printing.print_stderr(f"dsgd-bench: {cause}")
            print_continuation(cause)
        _release_lease(trial)
        return 128 - status if status < 0 else status or 1

    def _interruption(self) -> int:
        """Return the signal from outside that ends the job; 0 if there is none."""
        recent = time.monotonic() - WARNING_SECONDS
        causes = [x for x in ENDING_SIGNALS if x in self._received]
        causes += [x for x in WARNING_SIGNALS if self._received.get(x, recent) > recent]
        return causes[0] if causes else 0

    def _describe_death(self, status: int) -> str:
        if status == -signal.SIGKILL and _count_oom_kills() > self._oom_kills:
            return (
                f"{self._name} was killed by SIGKILL ({machine_faults.OUT_OF_MEMORY})"
            )
        if status < 0:
            name = next((x.name for x in signal.Signals if x == -status), "a signal")
            return f"{self._name} was killed by {name} ({signal.strsignal(-status)})"
        if crash_output.TIMEOUT_HEADER.encode() in self._tail:
            return f"{self._name} hung in native code: its stack trace is in the output"
        return f"{self._name} exited with status {status} during the trial"


def _has_failed(folder: TrialFolder) -> bool:
    """Return `TrialFolder.has_failed`, once another rank has written its reason."""
    deadline = time.monotonic() + GRACE_SECONDS
    while folder.reason == UNWRITTEN_REASON and time.monotonic() < deadline:
        time.sleep(0.01)
    return folder.has_failed


def _count_oom_kills() -> int:
    """Return how many processes Linux has killed on this host for lack of memory."""
    with suppress(OSError, ValueError):
        words = Path("/proc/vmstat").read_bytes().split()
        return int(words[words.index(b"oom_kill") + 1])
    return 0


def _release_lease(trial: _CurrentTrial | None) -> None:
    """Remove the dead rank's lease, which a job on other nodes would wait for."""
    if trial and trial.has_lease:
        with suppress(OSError):
            trial.folder.lease.unlink()
