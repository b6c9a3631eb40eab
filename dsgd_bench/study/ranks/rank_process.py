"""Life cycle of a rank's process: start-up checks, watchdogs and error handling.

A rank never lets an exception escape, because the other ranks would wait for it
forever. It reports the error and aborts the whole job. Errors that the user can fix get
a one-line message, and all others a traceback.
"""

import ctypes
import faulthandler
import gc
import os
import re
import signal
import sys
import time
import traceback
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn, TypeAlias

import msgspec

from dsgd_bench.batch import job_env
from dsgd_bench.batch.slurm import step
from dsgd_bench.errors import (
    ConfigError,
    DsgdError,
    InstallationError,
    LaunchError,
    TrialError,
)
from dsgd_bench.fabric.gpu.gpu_aware_verdict import Verdict
from dsgd_bench.fabric.mpi import initialization, job_cache
from dsgd_bench.host import (
    environment,
    identity,
    milestones,
    processes,
    provenance,
    shared_memory,
)
from dsgd_bench.io import files, input_files, machine_faults, printing
from dsgd_bench.io.escape import printable
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.io.trial_folder import TRACE, TrialFolder
from dsgd_bench.plugins import loader
from dsgd_bench.spec import source_store
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import UNSET, Machine
from dsgd_bench.study.ranks import (
    launch,
    rank_environment,
    rank_order,
    rank_supervisor,
    requirements,
    series,
    shared_folder,
    stopping,
)
from dsgd_bench.study.ranks.watchdog import (
    MIN_STARTUP_SECONDS,
    HeartbeatMonitor,
    Watchdog,
    kill_after,
)
from dsgd_bench.trace.merging import mark_finished
from dsgd_bench.trial import devices
from dsgd_bench.trial.run import TrialRun
from dsgd_bench.trial.scoring.evaluation import ProgressCallback
from dsgd_bench.trial.standard.omission import OmittedError
from dsgd_bench.trial.standard.trial_length import extend_nccl_timeout, extend_watchdog

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

EXIT_FAILED = 1
EXIT_INVALID = 2
"""Exit statuses for a runtime failure and for an invalid request."""

MESSAGE_PREFIX, BUG_PREFIX, EVALUATION_PREFIX = (
    "dsgd-bench: ",
    "known bug: ",
    "evaluation points done: ",
)
"""The prefix of dsgd-bench messages, and the two sub-prefixes of non-fatal ones."""

REPORT_GRACE_SECONDS = 10.0
"""Seconds that other ranks wait so that rank 0 can report a shared error once. Open MPI
needs more than two to end a job on a busy machine."""

TIMEOUT_SECONDS = Machine().watchdog
"""Timeout outside trials for MPI initialization, communication and finalization."""

NO_HEARTBEAT_SECONDS = 600.0
"""Maximum seconds between output lines of ranks whose heartbeat is not visible."""

HEARTBEAT_VARIABLE = "DSGD_BENCH_BEAT"
"""Environment variable naming the heartbeat file, which rank 0 touches if it can."""

PR_SET_PDEATHSIG, PR_SET_TIMERSLACK = 1, 29


def main(
    path: Path,
    probe: str | None = None,
    *,
    is_series: bool = False,
    planned_nodes: int = 0,
    gpu_verdict: Verdict | None = None,
) -> int:
    """Run one rank of the job in the file `path`; return its exit status.

    `probe` names the launching process's `shared_folder.probe_file`. With `is_series`,
    the rank stays for further trials. Their traces record `planned_nodes` if the
    launch has another number of nodes. `gpu_verdict` decides on GPU-aware MPI.
    """
    prepare_process()
    milestones.record_phase_end("imports")
    folder = TrialFolder(path.parent)
    try:
        if probe:
            shared_folder.check_on_rank(folder.path, probe)
    except LaunchError as error:  # not recorded, since this folder is not the trial's
        printing.print_stderr(f"{MESSAGE_PREFIX}{error}")
        return EXIT_INVALID
    try:
        requirements.check_mpi4py()  # a site's build may not even survive MPI_Init
        job = _load_job(path)
        seconds = extend_watchdog(job.trial, job.machine.watchdog)
        rank_environment.raise_limits()
        with _startup_watchdog(seconds, folder, heartbeat_file=path) as watchdog:
            fabric = connect(job.trial.mpi_ranks, swept=job.trial.env)
            fabric = fabric.renumber(rank_order.order_by_host(fabric.nodes()))
            gc.freeze()  # scanning the imported modules costs a tenth of the start-up
            gc.enable()
            watchdog.heartbeat_file = None if fabric.rank else path
            milestones.record_phase_end("MPI_Init")
            watchdog.last_resort = False  # the launching process monitors the heartbeat
            watchdog.reconfigure(seconds, *_watchdog_arguments(fabric, folder))
            launched = planned_nodes, gpu_verdict
            if is_series:
                folder = _run_series(fabric, job, folder, watchdog, launched)
            else:
                _run_launched_trial(fabric, job, folder, watchdog, launched)
            watchdog.last_resort = True
            watchdog.reconfigure(
                max(seconds, MIN_STARTUP_SECONDS), *_watchdog_arguments(fabric, folder)
            )
            fabric.finalize()
    except DsgdError as error:
        report_failure(folder, str(error))
        return EXIT_INVALID
    kill_after(max(seconds, MIN_STARTUP_SECONDS))
    return 0


def _load_job(path: Path) -> Job:
    """Read a job file, and allow its plug-ins to run."""
    job = Job.read(path)
    loader.trust(source_store.read(path, job.trial.sources))
    return job


def _run_launched_trial(
    fabric: "MpiFabric",
    job: Job,
    folder: TrialFolder,
    watchdog: Watchdog,
    launched: tuple[int, Verdict | None],
) -> None:
    arguments = fabric, job, folder, print_evaluation_progress, watchdog, *launched
    run_or_abort(fabric, folder, partial(run_trial, *arguments))


def _run_series(
    world: "MpiFabric",
    job: Job,
    folder: TrialFolder,
    watchdog: Watchdog,
    launched: tuple[int, Verdict | None],
) -> TrialFolder:
    """Run `job` and the rest of its `series`; return the last trial's folder.

    As inside a user's MPI job, each trial has a new fabric and frees its memory.
    """
    seconds = job.machine.watchdog
    with job_cache.keep_setup(world):
        while True:
            fabric = world.partition(0)
            with watch_trial(watchdog, world, fabric, folder, seconds):
                _run_launched_trial(fabric, job, folder, watchdog, launched)
                fabric.close()
            del fabric
            devices.release_trial_memory(job.trial.compute)

            with watch_trial(watchdog, world, None, None, seconds):
                # Without heartbeats, the launching process ends ranks that hang here.
                watchdog.heartbeat_file = None
                following = _receive_trial(world)
            job, folder = following or (job, folder)
            watchdog.heartbeat_file = None if world.rank else folder.job
            if following is None:
                return folder


def _receive_trial(world: "MpiFabric") -> tuple[Job, TrialFolder] | None:
    """Wait for the next trial of a series, or return None at its end; collective."""
    printing.flush()  # into the log of the previous trial
    world.barrier()
    line = ""
    if world.rank == 0:
        printing.print_stderr(series.WAITING_LINE)
        line = sys.stdin.readline().strip()
    world.wait_idle()
    if not (line := world.gather(line)[0]):
        return None
    job_file, probe = series.Assignment.from_line(line)
    try:
        shared_folder.check_on_rank(job_file.parent, probe)
        job = _load_job(job_file)
    except DsgdError:  # the trial then gets new ranks, which report the error
        world.abort(EXIT_INVALID)
    world.barrier()
    if world.rank == 0:
        printing.print_stderr(series.REUSED_LINE)
    return job, TrialFolder(job_file.parent)


WatchdogArguments: TypeAlias = tuple[Callable[[], object], Callable[[str], None], str]
"""Arguments of a watchdog: a progress indicator, an abort function and a name."""


def _watchdog_arguments(
    fabric: "MpiFabric", folder: TrialFolder | None = None
) -> WatchdogArguments:
    """Return the watchdog arguments for a rank that has initialized MPI."""

    def end(message: str) -> None:
        _report_abort(folder, message)
        fabric.abort(EXIT_FAILED)

    return fabric.activity, end, f"rank {fabric.rank}"


@contextmanager
def _startup_watchdog(
    seconds: float,
    folder: TrialFolder | None = None,
    *,
    heartbeat_file: Path | None = None,
) -> Iterator[Watchdog]:
    """Run a watchdog for this process, starting before MPI is initialized.

    The timeout is at least `MIN_STARTUP_SECONDS`. The process that will be rank 0
    touches `heartbeat_file`.
    """

    def end(message: str) -> None:
        _report_abort(folder, message)
        os._exit(EXIT_FAILED)  # a process that hangs in MPI_Init cannot call MPI_Abort

    rank = environment.launcher_rank()
    name = f"rank {rank or 0}, during MPI initialization,"
    limit = max(seconds, MIN_STARTUP_SECONDS)
    with Watchdog(
        limit, lambda: None, end, name, heartbeat_file=None if rank else heartbeat_file
    ) as watchdog:
        yield watchdog


def _report_abort(folder: TrialFolder | None, message: str) -> None:
    """Report why the job is aborted, and record it unless that would have no effect.

    A hang after the end of a trial costs nothing, unless the job has further trials.
    """
    is_fatal = rank_supervisor.has_current_trial()
    if folder is not None and (is_fatal or not folder.is_settled):
        report_failure(folder, message)
    else:
        printing.print_stderr(f"dsgd-bench: {message}")


def connect_with_watchdog(ranks: int | None = None) -> "MpiFabric":
    """Call `connect` under a watchdog, for use outside a trial.

    After an `InstallationError`, rank 0 reports it, and all ranks exit.
    """
    rank_environment.raise_limits()
    with _startup_watchdog(TIMEOUT_SECONDS, heartbeat_file=_heartbeat_file()):
        try:
            return connect(ranks)
        except InstallationError as error:
            if initialization.is_initialized():
                initialization.finalize_after(partial(_report_once, error))
                raise SystemExit(EXIT_INVALID) from None
            raise


def _report_once(error: DsgdError) -> None:
    """Print an error on rank 0; with another library's launcher, all are rank 0."""
    if not environment.launcher_rank():
        printing.print_stderr(f"{MESSAGE_PREFIX}{error}")


def heartbeat_only_watchdog(fabric: "MpiFabric") -> Watchdog:
    """Return a watchdog for a block in which a rank may work indefinitely.

    It never times out, and only sends heartbeats to the launching process.
    """
    _, end, name = _watchdog_arguments(fabric)
    heartbeat_file = None if fabric.rank else _heartbeat_file()
    return Watchdog(
        TIMEOUT_SECONDS, time.monotonic, end, name, heartbeat_file=heartbeat_file
    )


def progress_watchdog(
    fabric: "MpiFabric", seconds: float = TIMEOUT_SECONDS
) -> Watchdog:
    """Return a watchdog for a block in which ranks should wait only briefly.

    It aborts the job if this rank makes no progress within the timeout.
    """
    heartbeat_file = None if fabric.rank else _heartbeat_file()
    return Watchdog(
        max(seconds, MIN_STARTUP_SECONDS),
        *_watchdog_arguments(fabric),
        heartbeat_file=heartbeat_file,
    )


@contextmanager
def watch_trial(
    watchdog: Watchdog,
    fabric: "MpiFabric",
    trial_fabric: "MpiFabric | None",
    folder: TrialFolder | None,
    seconds: float,
) -> Iterator[None]:
    """Switch `watchdog` to a trial that runs on `trial_fabric`, until the block ends.

    All ranks of the job call this. Ranks outside the trial wait without a timeout.
    """
    if trial_fabric is None:
        _, end, name = _watchdog_arguments(fabric)
        watchdog.reconfigure(TIMEOUT_SECONDS, time.monotonic, end, name)
    else:
        watchdog.reconfigure(seconds, *_watchdog_arguments(trial_fabric, folder))
    yield
    watchdog.reconfigure(
        max(seconds, MIN_STARTUP_SECONDS), *_watchdog_arguments(fabric)
    )


def finalize(fabric: "MpiFabric") -> None:
    """Finalize MPI at the end of the process, under a watchdog."""
    with progress_watchdog(fabric):
        fabric.finalize()
    kill_after(TIMEOUT_SECONDS)


def _heartbeat_file() -> Path | None:
    """Return the heartbeat file that `launch_subcommand` monitors."""
    name = os.environ.get(HEARTBEAT_VARIABLE)
    return Path(name) if name else None


def run_trial(  # noqa: PLR0913, PLR0917
    fabric: "MpiFabric",
    job: Job,
    folder: TrialFolder,
    evaluating: ProgressCallback,
    watchdog: Watchdog,
    planned_nodes: int = 0,
    gpu_verdict: Verdict | None = None,
) -> None:
    """Run this rank's part of a trial; rank 0 writes the outcome marker.

    `evaluating` is called on rank 0 with the progress of the evaluation.
    """
    check_swept_variables(job.trial.env)
    _check_nodes(job.trial.nodes, fabric)
    input_files.redirect(job.input_copies)
    machine = job.machine
    with stopping.StopMonitor(machine.stop_margin) as stop_monitor:
        description = fabric.describe()
        description["links"] = msgspec.to_builtins(machine.links)
        if planned_nodes not in (0, len(set(fabric.nodes()))):
            description["planned_nodes"] = planned_nodes
        if fabric.rank == 0:
            description |= provenance.collect() | {
                "libmpi_path": environment.libmpi_path()
            }
            if job.largest:
                check_links(machine, description["hosts"])
            description["known_bugs"] = warn_of_bugs(description)
        fabric.barrier()  # MPI's collectives would busy-wait for rank 0 in the meantime
        run = TrialRun(
            job.trial,
            folder.path,
            job.study,
            machine.progress,
            description,
            stop_monitor if stopping.may_be_stopped() else None,
            machine.when_stopped == "resume" and job.trial.trains,
            extend_nccl_timeout(job.trial, machine),
            machine.transport,
            folder.path.parent / job.earlier / TRACE if job.earlier else None,
            on_evaluation_progress=evaluating,
            demand=job.demand,
            extend_watchdog=watchdog.extend,
            allow_setup=watchdog.allow_setup,
            gpu_verdict=gpu_verdict,
        )
        _run_and_mark(run, fabric, folder)
        fabric.barrier()


def _run_and_mark(run: TrialRun, fabric: "MpiFabric", folder: TrialFolder) -> None:
    try:
        finished = run(fabric)
    except OmittedError as error:
        if fabric.rank == 0:
            folder.omit(error.reason)
        return
    if fabric.rank == 0 and finished:
        mark_finished(folder)
    elif fabric.rank == 0:
        action = "resumes" if run.resumes else "restarts"
        note = f"stopped cleanly: the trial {action} on the next run\n"
        files.write_text(folder.stopped, note)


def _check_nodes(required: int, fabric: "MpiFabric") -> None:
    """Raise a `LaunchError` if a trial has a number of nodes, but is on another."""
    if required and (found := len(set(fabric.nodes()))) != required:
        raise LaunchError(
            f"the trial needs {pluralize(required, 'node')}, but the launcher "
            f"placed its {fabric.size} ranks on {found}: start it inside a job, or "
            "make the machine file's launcher and ranks_per_node agree"
        )


def check_swept_variables(env: dict[str, str]) -> None:
    """Raise a `LaunchError` unless this rank has its trial's swept variables."""
    for name, value in env.items():
        if os.environ.get(name, UNSET) != value:
            raise LaunchError(
                f"the trial needs {name} = {value}, but a rank has another setting: "
                f"make the launcher pass it on (Open MPI: -x {name}), and do not set "
                "it in wrapper scripts or shell start-up files"
            )


def warn_of_bugs(description: dict[str, Any]) -> list[str]:
    """Print and return a warning for each known MPI bug that can affect this job."""
    from dsgd_bench.host import mpi_bugs  # only rank 0 needs it

    bugs = mpi_bugs.bugs_of_running_job(description, environment.libmpi_path())
    for message in bugs:
        printing.print_stderr(f"{MESSAGE_PREFIX}{BUG_PREFIX}{message}")
    return bugs


def launch_subcommand(
    machine: Machine, ranks: int, arguments: list[str], on_line: Callable[[str], None]
) -> int:
    """Launch a dsgd-bench subcommand on `ranks` ranks; return the exit status.

    Raises
    ------
    LaunchError
        If the launcher cannot be found, no temporary folder can be written, or the
        heartbeat times out.
    """
    python = sys.executable
    command = launch.launcher_command(ranks, machine, python)
    command += launch.rank_command(python, *arguments)
    with environment.scratch_folder() as folder:
        log, heartbeat_file = folder / "log", folder / "beat"
        heartbeat_file.touch()
        variables = launch.launcher_environment(ranks, machine, python) | {
            HEARTBEAT_VARIABLE: str(heartbeat_file)
        }
        monitor = HeartbeatMonitor(
            machine.watchdog, heartbeat_file, log, initial_timeout=NO_HEARTBEAT_SECONDS
        )
        return processes.run(command, variables, log, on_line, on_poll=monitor)


def connect(
    ranks: int | None = None,
    initialize: Callable[[], None] | None = None,
    *,
    swept: Collection[str] = (),
) -> "MpiFabric":
    """Initialize MPI and return the fabric; `ranks` is the expected world size.

    `initialize` replaces mpi4py's own initialization. The environment variables named
    in `swept` get no default.

    Raises
    ------
    LaunchError
        If `requirements.check_mpi` fails, or if the world is too small. A launcher from
        a different MPI library than the loaded one starts N jobs of one rank each.
    """
    shared_memory.register_rank()
    rank_environment.prepare(swept)
    if ranks is None and step.uses_pmi2(os.environ):
        from dsgd_bench.study.ranks import stale_segments

        stale_segments.remove_on_this_node()
    if initialize is not None:
        initialize()
    elif rank_environment.requests_gpu_support():
        rank_environment.initialize_with_available_gpu_support()
    requirements.check_mpi()
    from dsgd_bench.fabric.mpi.fabric import create_world_fabric

    fabric = create_world_fabric()
    shared_memory.update_record()
    started = environment.launcher_world_size()
    expected = ranks or started
    mismatched = any(count not in (None, fabric.size) for count in (expected, started))
    if mismatched or (environment.launcher_rank() or 0) >= fabric.size:
        # If the launcher reports no size, rank 0 cannot notice that it is alone.
        reporter = 0 if mismatched else fabric.size
        _reject_world_size(fabric, max(expected or 0, started or 0, 2), reporter)
    return fabric


def _reject_world_size(fabric: "MpiFabric", expected: int, reporter: int) -> NoReturn:
    """Fail because the world size is wrong; only the process `reporter` says so."""
    if (environment.launcher_rank() or 0) != reporter:
        raise SystemExit(EXIT_INVALID)
    from dsgd_bench.host import mpi_bugs

    library = environment.libmpi_path() or "the MPI library"
    family, _ = mpi_bugs.identify_library(fabric.library)
    raise LaunchError(
        environment.launcher_mismatch_message(fabric.size, expected, library, family)
    )


def run_or_abort(
    fabric: "MpiFabric", folder: TrialFolder, work: Callable[[], None]
) -> None:
    """Call `work`; if it raises on this rank, report the error and abort the job."""
    try:
        work()
    except DsgdError as error:
        report_failure(folder, str(error))
        fabric.abort(EXIT_FAILED)
    except SystemExit as error:
        ending = f"exited with status {error.code or 0!r} during the trial"
        report_failure(folder, f"rank {fabric.rank} {ending}")
        fabric.abort(EXIT_FAILED)
    except Exception as error:  # noqa: BLE001 - the others would wait forever
        disk_full = files.disk_full_message(error)
        cause = (
            disk_full or f"raised {traceback.format_exception_only(error)[-1].strip()}"
        )
        report_failure(
            folder, f"rank {fabric.rank} {cause}", None if disk_full else error
        )
        fabric.abort(EXIT_FAILED)


def abort_job(fabric: "MpiFabric", error: Exception) -> None:
    """Abort the job after an error outside a trial, letting rank 0 report it first.

    The other ranks may have hit the same error, or may be waiting for this rank.
    """
    if fabric.rank:
        time.sleep(REPORT_GRACE_SECONDS)
    if isinstance(error, DsgdError):
        printing.print_stderr(f"dsgd-bench: {error}")
    else:
        printing.print_traceback(error)
    is_invalid = isinstance(error, DsgdError) and not isinstance(error, TrialError)
    fabric.abort(EXIT_INVALID if is_invalid else EXIT_FAILED)


def report_failure(
    folder: TrialFolder, message: str, error: Exception | None = None
) -> bool:
    """Record and print an error once per job; return whether this rank was first.

    The traceback of `error` follows the message.
    """
    message = machine_faults.with_host(message)
    first = folder.fail(message)
    if first:
        printing.print_stderr(f"{MESSAGE_PREFIX}{message}")
        if error is not None:
            printing.print_traceback(error)
        rank_supervisor.print_continuation(message)
    return first


def parse_error_message(line: str) -> str:
    """Return the fatal error message in a line of a rank's output, or ""."""
    _, prefix, message = line.partition(MESSAGE_PREFIX)
    return (
        message
        if prefix and not message.startswith((BUG_PREFIX, EVALUATION_PREFIX))
        else ""
    )


def print_evaluation_progress(done: int, total: int) -> None:
    """Print the progress of the evaluation for the launching process to parse."""
    printing.print_stderr(f"{MESSAGE_PREFIX}{EVALUATION_PREFIX}{done} of {total}")


def parse_evaluation_progress(line: str) -> tuple[int, int] | None:
    """Parse a line from `print_evaluation_progress`; return None for other lines."""
    match = re.fullmatch(
        rf"{MESSAGE_PREFIX}{EVALUATION_PREFIX}(\d{{1,9}}) of (\d{{1,9}})", line
    )
    return (int(match[1]), int(match[2])) if match else None


def prepare_process() -> None:
    """Set up Ctrl-C and, on Linux, the parent-death signal and minimal timer slack.

    Ctrl-C kills the rank directly, because a `KeyboardInterrupt` could be raised
    anywhere, even in an MPI callback, and would print a traceback. The launcher notices
    the dead rank and terminates the others. The parent-death signal ends the rank with
    its launcher, and minimal timer slack makes sleeps precise. A crash in native code
    prints the Python stack.
    """
    faulthandler.enable(2, all_threads=False)
    if signal.getsignal(signal.SIGINT) == signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    if sys.platform == "linux":
        libc = ctypes.CDLL(None)
        libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        libc.prctl(PR_SET_TIMERSLACK, 1)


def check_links(machine: Machine, names: Sequence[str]) -> None:
    """Reject host names in ``[links]`` that match no host of this trial or batch job.

    Raises
    ------
    ConfigError
        If there is such a name, since the reported bounds would use the wrong links.
    """
    job_hosts = [
        *names,
        *identity.expand_host_list(os.environ.get(job_env.job_variables().hosts, "")),
    ]
    if unmatched := identity.unmatched_names(machine.links.hosts, job_hosts):
        raise ConfigError(
            f"links.hosts in the machine file lists {_join_names(unmatched)}, but the "
            f"ranks of this trial run on {_join_names(dict.fromkeys(names))}: use "
            "these host names (case is ignored, and host1 matches host1.any.domain), "
            "or remove the entry"
        )


def _join_names(names: Iterable[str]) -> str:
    return ", ".join(map(printable, names))
