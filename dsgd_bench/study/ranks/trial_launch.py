"""Execution of one trial with the machine's launcher, and diagnosis of its failures."""

import time
from contextlib import suppress

from dsgd_bench import trace
from dsgd_bench.config import naming
from dsgd_bench.errors import DsgdError, HangError, TraceError
from dsgd_bench.host import cma, processes
from dsgd_bench.io import files, printing
from dsgd_bench.io.trial_folder import (
    INTERRUPTED,
    TrialFolder,
    list_shards,
)
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study import capacity, plan
from dsgd_bench.study.countdown import Countdown
from dsgd_bench.study.outcomes import (
    FINISHED,
    STOPPED,
    StudyDisplay,
    TrialResult,
    failed,
    omitted,
)
from dsgd_bench.study.ranks import (
    crash_output,
    launch,
    rank_process,
    shared_folder,
    stopping,
)
from dsgd_bench.study.ranks.rank_launcher import RankLauncher
from dsgd_bench.trace import trials

LOG_TAIL_LINES = 12
"""Lines of a failed trial's log that are shown."""

SIGNAL_DELAY_SECONDS = 2.0
"""Time by which a batch system's signal may reach this process later than the ranks."""


def launch_trial(
    job: Job,
    folder: TrialFolder,
    launcher: RankLauncher,
    countdown: Countdown,
    display: StudyDisplay,
) -> TrialResult:
    """Run one trial with the launcher and return the outcome.

    Raises
    ------
    LaunchError
        If a rank does not see the trial's folder, so that no trial can run.
    """
    clear_previous_run(job, folder)
    job.write(folder.job)
    errors: list[str] = []

    def listen(line: str) -> None:
        if progress := rank_process.parse_evaluation_progress(line):
            display.evaluating(*progress)
        elif not errors and (message := rank_process.parse_error_message(line)):
            shared_folder.raise_if_reported(message)
            errors.append(message)

    exit_problem = ""
    try:
        status = launcher.run(job, folder, countdown.left, listen)
        exit_problem = _explain_exit_status(status, job.trial, folder) if status else ""
        if status and _is_job_ending(job, folder):
            _record_interruption(folder)
            return STOPPED
    except HangError as error:
        exit_problem = str(error)
    except KeyboardInterrupt:
        _record_interruption(folder)
        raise
    for result, marker in (
        (FINISHED, folder.ready),
        (omitted(folder.omission), folder.omitted),
        (STOPPED, folder.stopped),
    ):
        if marker.exists():
            if exit_problem:
                _warn_of_unclean_exit(job, folder, exit_problem)
            return result
    # If the disk is full, a rank's output is the only record of the reason.
    errors.append(exit_problem or "the launcher exited with status 0")
    return failed(_record_failure(folder, errors[0]))


def _is_job_ending(job: Job, folder: TrialFolder) -> bool:
    """Return whether the end of the enclosing batch job has killed a trial's ranks.

    Raises
    ------
    KeyboardInterrupt
        If the batch system's signal now reaches this process.
    """
    if folder.is_settled or folder.stopped.exists() or not stopping.may_be_stopped():
        return False
    with processes.interrupt_on_signals():
        time.sleep(SIGNAL_DELAY_SECONDS)
    return not folder.error.exists() and stopping.is_stop_due(job.machine.stop_margin)


def _record_interruption(folder: TrialFolder) -> None:
    """Record an interruption, in place of the error of a rank that lost its peers."""
    if folder.is_settled:
        return
    with suppress(OSError):
        folder.error.unlink()
    action = "resume" if trace.checkpoint.find(folder.path) else "be run again"
    _record_failure(folder, f"{INTERRUPTED}: it will {action}")


def _warn_of_unclean_exit(job: Job, folder: TrialFolder, exit_problem: str) -> None:
    """Warn that a trial is done although its processes did not exit cleanly."""
    printing.print_stderr(
        f"dsgd-bench: {naming.describe_trial(job.trial)} completed and its results are "
        f"kept, but {exit_problem}: see {folder.log}"
    )


def _explain_exit_status(status: int, trial: Trial, folder: TrialFolder) -> str:
    """Describe the launcher's exit status, with the likely cause if one is known."""
    reason = f"the launcher exited with status {status}"
    lines = log_tail(folder).splitlines()
    if any(line.endswith("No module named mpi4py") for line in lines):
        return "no MPI library can be loaded: the ranks lack mpi4py: pip install mpi4py"
    if cause := cma.explain_failure(lines):
        return f"{reason}: {cause}"
    if capacity.indicates_full_shared_memory(status, lines):
        model_bytes = 0
        with suppress(DsgdError):  # the ranks could not build the problem either
            model_bytes = plan.model_bytes(trial)
        if warning := capacity.shared_memory_warning(trial.mpi_ranks, model_bytes):
            return f"{reason}: {warning}"
    output = _read_log(folder)
    if "unsupported PMI version PMIx" in output:
        return launch.PMIX_MISMATCH
    if crash_output.TIMEOUT_HEADER in output:
        return reason + (
            f": a rank hung in native code, see its stack trace in {folder.log}; if "
            "the trial never started, the ranks could not connect to each other: run "
            "dsgd-bench doctor"
        )
    cause = crash_output.find_crash(output)
    if not (cause or any(list_shards(folder.path))):  # the ranks have not begun
        cause = crash_output.find_last_message(output)
    return ": ".join(filter(None, (reason, cause)))


def _read_log(folder: TrialFolder) -> str:
    with suppress(OSError):  # the log is missing or unreadable
        return files.read_tail(folder.log)
    return ""


def clear_previous_run(job: Job, folder: TrialFolder) -> None:
    """Remove the files of a trial's previous run, except checkpoints to resume from."""
    trials.clear(folder, checkpoints=job.machine.when_stopped != "resume")


def _record_failure(folder: TrialFolder, reason: str) -> str:
    """Merge the partial trace of a failed trial; return the first recorded reason."""
    trace.checkpoint.remove_incomplete(folder.path)  # frees space for the error file
    reason = folder.first_failure_reason(reason)
    if any(list_shards(folder.path)):
        with suppress(TraceError):  # killed before the first flush: nothing to keep
            trace.merge(folder.path, crashed=reason)
    return reason


def log_tail(folder: TrialFolder) -> str:
    """Return the end of a trial's log."""
    return "\n".join(_read_log(folder).splitlines()[-LOG_TAIL_LINES:])
