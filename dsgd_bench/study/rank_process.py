"""Life cycle of a rank's process: start-up checks, watchdogs and error handling.

A rank never lets an exception escape, because the other ranks would wait for it
forever. It reports the error and aborts the whole job. Errors that the user can fix get
a one-line message, and all others a traceback.
"""

import ctypes
import gc
import os
import re
import signal
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn, TypeAlias

import msgspec

from dsgd_bench.errors import DsgdError, LaunchError
from dsgd_bench.host import (
    cma,
    environment,
    milestones,
    processes,
    provenance,
    shared_memory,
)
from dsgd_bench.io import files, input_files, printing
from dsgd_bench.io.trial_folder import TRACE, TrialFolder
from dsgd_bench.plugins import loader
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import launch, stopping
from dsgd_bench.study.rank_checks import check_links
from dsgd_bench.study.watchdog import STARTING, Listener, Watchdog, end_within
from dsgd_bench.trial.evaluation import ProgressCallback
from dsgd_bench.trial.run import TrialRun

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

FAILED = 1
REFUSED = 2
"""Exit statuses for a runtime failure and for an invalid request."""

SAYS, BUG, EVALUATED = "dsgd-bench: ", "known bug: ", "evaluation points done: "
"""The prefix of dsgd-bench messages, and the two sub-prefixes of non-fatal ones."""

GRACE = 2.0
"""Seconds that other ranks wait so that rank 0 can report a shared error once."""

TIMEOUT_SECONDS = Machine().watchdog
"""Timeout outside trials for MPI initialization, communication and finalization."""

UNHEARD = 600.0
"""Maximum seconds between output lines of ranks whose heartbeat is not visible."""

BEAT = "DSGD_BENCH_BEAT"
"""Environment variable naming the heartbeat file, which rank 0 touches if it can."""

PR_SET_PDEATHSIG, PR_SET_TIMERSLACK = 1, 29


def main(path: Path) -> int:
    """Run one rank of the job in the file `path`; return its exit status."""
    prepare_process()
    milestones.passed("imports")
    folder = TrialFolder(path.parent)
    try:
        job = Job.read(path)
        loader.trust(job.trial.sources)
        seconds = job.machine.watchdog
        with _starting(seconds, folder, beat=path) as watchdog:
            fabric = connect(job.trial.ranks)
            gc.freeze()  # scanning the imported modules costs a tenth of the start-up
            gc.enable()
            watchdog.beat = None if fabric.rank else path
            milestones.passed("MPI_Init")
            watchdog.last_resort = False  # the launching process monitors the heartbeat
            watchdog.follow(seconds, *_watched(fabric, folder))
            work = partial(run_trial, fabric, job, folder, say_evaluated)
            guarded(fabric, folder, work)
            watchdog.last_resort = True
            watchdog.follow(max(seconds, STARTING), *_watched(fabric, folder))
            fabric.leave()
    except DsgdError as error:
        refuse(folder, str(error))
        return REFUSED
    end_within(max(seconds, STARTING))
    return 0


Watched: TypeAlias = tuple[Callable[[], object], Callable[[str], None], str]
"""Arguments of a watchdog: a progress indicator, an abort function and a name."""


def _watched(fabric: "MpiFabric", folder: TrialFolder | None = None) -> Watched:
    """Return the watchdog arguments for a rank that has initialized MPI."""

    def end(sentence: str) -> None:
        _say(folder, sentence)
        fabric.abort(FAILED)

    ledger = fabric.ledger
    return lambda: (ledger.steps, fabric.heartbeats), end, f"rank {fabric.rank}"


@contextmanager
def _starting(
    seconds: float, folder: TrialFolder | None = None, *, beat: Path | None = None
) -> Iterator[Watchdog]:
    """Run a watchdog for this process, starting before MPI is initialized.

    The timeout is at least `STARTING`. The process that will be rank 0 touches `beat`.
    """

    def end(sentence: str) -> None:
        _say(folder, sentence)
        os._exit(FAILED)  # a process that hangs in MPI_Init cannot call MPI_Abort

    number = environment.started_rank()
    name = f"rank {number or 0}, during MPI initialization,"
    limit = max(seconds, STARTING)
    with Watchdog(
        limit, lambda: None, end, name, beat=None if number else beat
    ) as watchdog:
        yield watchdog


def _say(folder: TrialFolder | None, sentence: str) -> None:
    """Report why the job is aborted, and record it unless the trial has finished."""
    if folder is not None and not folder.ready.exists():
        refuse(folder, sentence)
    else:
        printing.complain(f"dsgd-bench: {sentence}")


def meet(ranks: int | None = None) -> "MpiFabric":
    """Call `connect` under a watchdog, for use outside a trial."""
    with _starting(TIMEOUT_SECONDS, beat=_beat()):
        return connect(ranks)


def busy(fabric: "MpiFabric") -> Watchdog:
    """Return a watchdog for a block in which a rank may work indefinitely.

    It never times out, and only sends heartbeats to the launching process.
    """
    _, end, name = _watched(fabric)
    beat = None if fabric.rank else _beat()
    return Watchdog(TIMEOUT_SECONDS, time.monotonic, end, name, beat=beat)


def answering(fabric: "MpiFabric", seconds: float = TIMEOUT_SECONDS) -> Watchdog:
    """Return a watchdog for a block in which ranks should wait only briefly.

    It aborts the job if this rank makes no progress within the timeout.
    """
    beat = None if fabric.rank else _beat()
    return Watchdog(max(seconds, STARTING), *_watched(fabric), beat=beat)


@contextmanager
def in_trial(
    watchdog: Watchdog,
    fabric: "MpiFabric",
    part: "MpiFabric | None",
    folder: TrialFolder | None,
    seconds: float,
) -> Iterator[None]:
    """Switch `watchdog` to a trial that runs on `part` for the duration of the block.

    All ranks of the job call this. Ranks outside the trial wait without a timeout.
    """
    if part is None:
        _, end, name = _watched(fabric)
        watchdog.follow(TIMEOUT_SECONDS, time.monotonic, end, name)
    else:
        watchdog.follow(seconds, *_watched(part, folder))
    yield
    watchdog.follow(max(seconds, STARTING), *_watched(fabric))


def leave(fabric: "MpiFabric") -> None:
    """Finalize MPI at the end of the process, under a watchdog."""
    with answering(fabric):
        fabric.leave()
    end_within(TIMEOUT_SECONDS)


def _beat() -> Path | None:
    """Return the heartbeat file that `start` monitors."""
    name = os.environ.get(BEAT)
    return Path(name) if name else None


def run_trial(
    fabric: "MpiFabric", job: Job, folder: TrialFolder, evaluating: ProgressCallback
) -> None:
    """Run this rank's part of a trial; rank 0 writes the outcome marker.

    `evaluating` is called on rank 0 with the progress of the evaluation.
    """
    input_files.redirect(job.input_copies)
    machine = job.machine
    with stopping.Watch(machine.stop_margin) as watch:
        origin = fabric.describe()
        origin["links"] = msgspec.structs.asdict(machine.links)
        if fabric.rank == 0:
            origin |= provenance.collect() | {"libmpi_path": environment.libmpi()}
            if job.largest:
                check_links(machine, origin["hosts"])
            origin["known_bugs"] = warn_of_bugs(origin)
        fabric.barrier()  # MPI's collectives would busy-wait for rank 0 in the meantime
        run = TrialRun(
            job.trial,
            folder.path,
            job.study,
            machine.progress,
            origin,
            watch if stopping.expected() else None,
            machine.when_stopped == "resume",
            machine.gpu,
            machine.transport,
            folder.path.parent / job.earlier / TRACE if job.earlier else None,
            on_evaluation_progress=evaluating,
        )
        finished = run(fabric)
        if fabric.rank == 0 and finished:
            folder.ready.touch()
        elif fabric.rank == 0:
            then = "resumes" if run.resumes else "restarts"
            said = f"stopped cleanly: the trial {then} on the next run\n"
            files.write_text(folder.stopped, said)
        fabric.barrier()


def warn_of_bugs(origin: dict[str, Any]) -> list[str]:
    """Print and return a warning for each known MPI bug that can affect this job."""
    from dsgd_bench.host import mpi_bugs  # only rank 0 needs it

    found = mpi_bugs.on_these_ranks(origin, environment.libmpi())
    for sentence in found:
        printing.complain(f"{SAYS}{BUG}{sentence}")
    return found


def start(
    machine: Machine, ranks: int, words: list[str], on_line: Callable[[str], None]
) -> int:
    """Launch a dsgd-bench subcommand on `ranks` ranks; return the exit status.

    Parameters
    ----------
    machine : Machine
        The machine whose launcher is used.
    ranks : int
        Number of ranks.
    words : list of str
        The subcommand and its arguments.
    on_line : callable
        Called with each line of output.

    Raises
    ------
    LaunchError
        If the launcher cannot be found, no temporary folder can be written, or the
        heartbeat times out.
    """
    python = sys.executable
    command = launch.starter(ranks, machine, python)
    command += launch.program(python, *words)
    with environment.scratch_folder() as folder:
        log, beat = folder / "log", folder / "beat"
        beat.touch()
        variables = launch.variables(ranks, machine, python) | {BEAT: str(beat)}
        listener = Listener(machine.watchdog, beat, log, unheard=UNHEARD)
        return processes.run(command, variables, log, on_line, on_glance=listener)


def connect(ranks: int | None = None) -> "MpiFabric":
    """Initialize MPI and return the fabric; `ranks` is the expected world size.

    Raises
    ------
    LaunchError
        If no MPI library can be loaded, or if the world is too small. A launcher from a
        different MPI library than the loaded one starts N jobs of one rank each.
    """
    shared_memory.begin()
    cma.disable_if_forbidden(os.environ)
    try:
        from dsgd_bench.fabric.mpi.fabric import create_world_fabric
    except (ImportError, RuntimeError) as error:
        raise LaunchError(
            f"no MPI library can be loaded ({error}): install one, for example `pip "
            "install mpich`, or load the site's MPI module"
        ) from None
    fabric = create_world_fabric()
    shared_memory.record()
    started = environment.started_ranks()
    wanted = ranks or started
    alone = any(count not in (None, fabric.size) for count in (wanted, started))
    if alone or (environment.started_rank() or 0) >= fabric.size:
        _refuse_to_be_alone(fabric, max(wanted or 0, started or 0, 2))
    return fabric


def _refuse_to_be_alone(fabric: "MpiFabric", wanted: int) -> NoReturn:
    """Fail because the world size is wrong; only the first process reports it."""
    if environment.started_rank():
        raise SystemExit(REFUSED)
    from dsgd_bench.host import mpi_bugs

    library = environment.libmpi() or "the MPI library"
    family, _ = mpi_bugs.identify(fabric.library)
    raise LaunchError(environment.mismatch(fabric.size, wanted, library, family))


def guarded(fabric: "MpiFabric", folder: TrialFolder, work: Callable[[], None]) -> None:
    """Call `work`; if it raises on this rank, report the error and abort the job."""
    try:
        work()
    except DsgdError as error:
        refuse(folder, str(error))
        fabric.abort(FAILED)
    except Exception as error:  # noqa: BLE001 - the others would wait forever
        full = files.no_room(error)
        said = full or f"raised {traceback.format_exception_only(error)[-1].strip()}"
        if refuse(folder, f"rank {fabric.rank} {said}") and not full:
            printing.stacks(error)
        fabric.abort(FAILED)


def end_all(fabric: "MpiFabric", error: Exception) -> None:
    """Abort the job after an error outside a trial, letting rank 0 report it first.

    The other ranks may have hit the same error, or may be waiting for this rank.
    """
    if fabric.rank:
        time.sleep(GRACE)
    if isinstance(error, DsgdError):
        printing.complain(f"dsgd-bench: {error}")
    else:
        printing.stacks(error)
    fabric.abort(REFUSED if isinstance(error, DsgdError) else FAILED)


def refuse(folder: TrialFolder, sentence: str) -> bool:
    """Record and print an error once per job; return whether this rank was first."""
    first = folder.fail(sentence)
    if first:
        printing.complain(f"{SAYS}{sentence}")
    return first


def sentence(line: str) -> str:
    """Return the fatal error message in a line of a rank's output, or ""."""
    _, said, words = line.partition(SAYS)
    return words if said and not words.startswith((BUG, EVALUATED)) else ""


def say_evaluated(done: int, of: int) -> None:
    """Print the progress of the evaluation for the launching process to parse."""
    printing.complain(f"{SAYS}{EVALUATED}{done} of {of}")


def evaluated(line: str) -> tuple[int, int] | None:
    """Parse a line printed by `say_evaluated`; return None for any other line."""
    found = re.fullmatch(rf"{SAYS}{EVALUATED}(\d{{1,9}}) of (\d{{1,9}})", line)
    return (int(found[1]), int(found[2])) if found else None


def prepare_process() -> None:
    """Set up Ctrl-C and, on Linux, the parent-death signal and minimal timer slack.

    Ctrl-C kills the rank directly, because a `KeyboardInterrupt` could be raised
    anywhere, even in an MPI callback, and would print a traceback. The launcher notices
    the dead rank and terminates the others. The parent-death signal ends the rank with
    its launcher, and minimal timer slack makes sleeps precise.
    """
    if signal.getsignal(signal.SIGINT) == signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    if sys.platform == "linux":
        libc = ctypes.CDLL(None)
        libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        libc.prctl(PR_SET_TIMERSLACK, 1)
