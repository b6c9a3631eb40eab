"""Execution of Slurm commands in a sanitized environment.

Environment variables can change what these commands do: the user's filters and output
formats, the id of an enclosing job, and sbatch options, which override a script's
options. These variables are removed. Output is read with time and size limits.
"""

import os
import selectors
import shutil
import signal
import subprocess
import time
from collections.abc import Collection, Sequence
from contextlib import suppress

from dsgd_bench.errors import LaunchError
from dsgd_bench.io.escape import printable

TIMEOUT_SECONDS = 60.0
"""Timeout for a Slurm command."""

POLL_SECONDS = 0.2
"""Seconds between checks of whether a command without output has exited."""

MAX_OUTPUT_BYTES = 16 * 2**20
"""Maximum number of bytes kept from each output stream."""

MAX_QUOTED_CHARACTERS = 300
"""Maximum number of characters of output that are quoted in a message."""

CLUSTERS_VARIABLE = "SLURM_CLUSTERS"
"""Environment variable that selects the cluster for all Slurm commands."""

FILTER_PREFIXES = ("SQUEUE_", "SACCT_", "SCONTROL_", "SINFO_")
"""Prefixes of variables that filter jobs or change the output format."""

JOB_PREFIXES = (
    *("SLURM_JOB", "SLURM_ARRAY", "SLURM_HET", "SLURM_PACK", "SLURM_STEP"),
    *("SLURM_RESTART_COUNT", "SLURM_EXIT_ERROR"),
)
"""Prefixes of variables that an enclosing job sets and a submitted job would inherit.

``SLURM_EXIT_ERROR`` is included because it overrides the exit status of a failure.
"""

KEPT_PREFIXES = ("SLURM_CONF", CLUSTERS_VARIABLE, "SLURM_JWT", "SLURM_SACK")
"""Prefixes of variables that the commands need to reach the Slurm controller."""

SAVED_PREFIX = "SUBMITTED_"
"""Prefix under which a job that submits others has the user's ``SLURM_`` variables."""


class NoResponseError(LaunchError):
    """A command was started, but its result is unknown."""


def run_command(
    command: Sequence[str], cluster: str | None = None, hidden: Collection[str] = ()
) -> subprocess.CompletedProcess[str]:
    """Run a Slurm command and return its exit status and output.

    Parameters
    ----------
    cluster : str, optional
        The cluster to query, or "" for this host's default. If None, the environment
        selects the cluster.
    hidden : collection of str
        Further environment variables to remove.

    Raises
    ------
    LaunchError
        If there is no such command, or it cannot be started.
    NoResponseError
        If it times out or its output exceeds `MAX_OUTPUT_BYTES`.
    """
    program = shutil.which(command[0])
    if program is None:
        raise LaunchError(
            f"{command[0]} is not on the PATH: submit and monitor jobs on a login node "
            "of a Slurm cluster, or use `dsgd-bench run` to run the study here"
        )
    try:
        process = subprocess.Popen(
            [program, *command[1:]],
            stdin=subprocess.DEVNULL,  # a wrapper that prompts for input reads EOF
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=sanitized_environment(cluster, hidden),
            start_new_session=True,  # so that a wrapper's children can be killed too
        )
    except OSError as error:
        raise LaunchError(
            f"{command[0]} cannot be started ({error}): fix the PATH, or try again on "
            "a login node of the cluster"
        ) from None
    with process:
        output = _wait_for_output(process, command[0])
    return subprocess.CompletedProcess(command, process.returncode, *output)


def _wait_for_output(process: subprocess.Popen[bytes], name: str) -> list[str]:
    """Wait for a command to exit and return its stdout and stderr."""
    try:
        streams = _read_pipes(process)
        process.wait(0.0)
    except subprocess.TimeoutExpired:
        raise NoResponseError(
            f"{name} did not respond within {TIMEOUT_SECONDS:g} s: the batch system "
            "may be down; try again later"
        ) from None
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
    if max(map(len, streams)) > MAX_OUTPUT_BYTES:
        raise NoResponseError(
            f"{name} printed more than {MAX_OUTPUT_BYTES} bytes, which is not a valid "
            "response: run it manually to find the cause"
        )
    return [bytes(stream).decode("utf-8", errors="replace") for stream in streams]


def _read_pipes(process: subprocess.Popen[bytes]) -> list[bytearray]:
    """Read both pipes, discarding excess output so that they never block."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    streams = {process.stdout: bytearray(), process.stderr: bytearray()}
    with selectors.DefaultSelector() as pipes:
        for pipe in filter(None, streams):
            pipes.register(pipe, selectors.EVENT_READ, streams[pipe])
        while pipes.get_map() and time.monotonic() < deadline:
            ready = pipes.select(POLL_SECONDS)
            for key, _ in ready:
                chunk = os.read(key.fd, 65536)
                key.data.extend(chunk[: MAX_OUTPUT_BYTES + 1 - len(key.data)])
                if not chunk:
                    pipes.unregister(key.fileobj)
            if not ready and process.poll() is not None:
                break  # a leftover child process keeps the pipe open
    with suppress(subprocess.TimeoutExpired):
        process.wait(max(0.0, deadline - time.monotonic()))
    return list(streams.values())


def sanitized_environment(
    cluster: str | None = None, hidden: Collection[str] = ()
) -> dict[str, str]:
    """Return this process's environment without variables that affect Slurm commands.

    A job submitted from inside another would otherwise inherit its nodes and end time.
    The user's own ``SLURM_`` variables are restored there from `SAVED_PREFIX`.
    """
    removed = (
        *FILTER_PREFIXES,
        *JOB_PREFIXES,
        f"{SAVED_PREFIX}SLURM_",
        *(("SLURM_",) if os.environ.get("SLURM_JOB_ID") else ()),
    )
    variables = {
        name: value
        for name, value in os.environ.items()
        if name not in hidden
        and (name.startswith(KEPT_PREFIXES) or not name.startswith(removed))
    }
    for name, value in os.environ.items():
        if name.startswith(f"{SAVED_PREFIX}SLURM_"):
            variables[name.removeprefix(SAVED_PREFIX)] = value
    if cluster is not None:
        variables.pop(CLUSTERS_VARIABLE, None)
        variables |= {CLUSTERS_VARIABLE: cluster} if cluster else {}
    return variables


def join_lines(lines: list[str]) -> str:
    """Join lines with semicolons, except after their own punctuation."""
    *earlier, last = list(filter(None, lines)) or [""]
    ended = [line if line[-1] in ".,:;!?" else f"{line};" for line in earlier]
    return " ".join([*ended, last])


def one_line(text: str, limit: int = MAX_QUOTED_CHARACTERS) -> str:
    """Return a command's output as one escaped line; of a long one, only the end.

    A site's banner precedes the reason for a failure.
    """
    joined = join_lines([printable(line.strip()) for line in text.splitlines()])
    return joined if len(joined) <= limit else f"... {joined[-limit:]}"
