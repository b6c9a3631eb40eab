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
from dsgd_bench.io.escape import plain

TIMEOUT_SECONDS = 60.0
"""Timeout for a Slurm command."""

PERIOD = 0.2
"""Seconds between checks of whether a command without output has exited."""

LIMIT = 16 * 2**20
"""Maximum number of bytes kept from each output stream."""

SHOWN = 300
"""Maximum number of characters of output that are quoted in a message."""

CLUSTERS = "SLURM_CLUSTERS"
"""Environment variable that selects the cluster for all Slurm commands."""

FILTERS = ("SQUEUE_", "SACCT_", "SCONTROL_")
"""Prefixes of variables that filter jobs or change the output format."""

OF_A_JOB = (
    *("SLURM_JOB", "SLURM_ARRAY", "SLURM_HET", "SLURM_PACK", "SLURM_STEP"),
    *("SLURM_RESTART_COUNT", "SLURM_EXIT_ERROR"),
)
"""Prefixes of variables that an enclosing job sets and a submitted job would inherit.

``SLURM_EXIT_ERROR`` is included because it overrides the exit status of a failure.
"""

KEPT = ("SLURM_CONF", CLUSTERS, "SLURM_JWT", "SLURM_SACK")
"""Prefixes of variables that the commands need to reach the Slurm controller."""


class UnansweredError(LaunchError):
    """A command was started, but its result is unknown."""


def ask(
    words: Sequence[str], cluster: str | None = None, without: Collection[str] = ()
) -> subprocess.CompletedProcess[str]:
    """Run a Slurm command and return its exit status and output.

    Parameters
    ----------
    words : sequence of str
        The command and its arguments.
    cluster : str, optional
        The cluster to query, or "" for this host's default. If None, the environment
        selects the cluster.
    without : collection of str
        Further environment variables to remove.

    Raises
    ------
    LaunchError
        If there is no such command, or it cannot be started.
    UnansweredError
        If it times out or its output exceeds `LIMIT`.
    """
    program = shutil.which(words[0])
    if program is None:
        raise LaunchError(
            f"{words[0]} is not on the PATH: submit and monitor jobs on a login node "
            "of a Slurm cluster, or use `dsgd-bench run` to run the study here"
        )
    try:
        process = subprocess.Popen(
            [program, *words[1:]],
            stdin=subprocess.DEVNULL,  # a wrapper that prompts for input reads EOF
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=environment(cluster, without),
            start_new_session=True,  # so that a wrapper's children can be killed too
        )
    except OSError as error:
        raise LaunchError(
            f"{words[0]} cannot be started ({error}): fix the PATH, or try again on a "
            "login node of the cluster"
        ) from None
    with process:
        said = _answer(process, words[0])
    return subprocess.CompletedProcess(words, process.returncode, *said)


def _answer(process: subprocess.Popen[bytes], name: str) -> list[str]:
    """Wait for a command to exit and return its stdout and stderr."""
    try:
        kept = _read(process)
        process.wait(0.0)
    except subprocess.TimeoutExpired:
        raise UnansweredError(
            f"{name} did not respond within {TIMEOUT_SECONDS:g} s: the batch system "
            "may be down; try again later"
        ) from None
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
    if max(map(len, kept)) > LIMIT:
        raise UnansweredError(
            f"{name} printed more than {LIMIT} bytes, which is not a valid response: "
            "run it manually to find the cause"
        )
    return [bytes(said).decode("utf-8", errors="replace") for said in kept]


def _read(process: subprocess.Popen[bytes]) -> list[bytearray]:
    """Read both pipes, discarding output beyond `LIMIT` so that they never block."""
    ends = time.monotonic() + TIMEOUT_SECONDS
    streams = {process.stdout: bytearray(), process.stderr: bytearray()}
    with selectors.DefaultSelector() as pipes:
        for pipe in filter(None, streams):
            pipes.register(pipe, selectors.EVENT_READ, streams[pipe])
        while pipes.get_map() and time.monotonic() < ends:
            ready = pipes.select(PERIOD)
            for key, _ in ready:
                piece = os.read(key.fd, 65536)
                key.data.extend(piece[: LIMIT + 1 - len(key.data)])
                if not piece:
                    pipes.unregister(key.fileobj)
            if not ready and process.poll() is not None:
                break  # a leftover child process keeps the pipe open
    with suppress(subprocess.TimeoutExpired):
        process.wait(max(0.0, ends - time.monotonic()))
    return list(streams.values())


def environment(
    cluster: str | None = None, without: Collection[str] = ()
) -> dict[str, str]:
    """Return this process's environment without variables that affect Slurm commands.

    A job submitted from inside another would otherwise inherit its nodes and end time.
    """
    left = (
        *FILTERS,
        *OF_A_JOB,
        *(("SLURM_",) if os.environ.get("SLURM_JOB_ID") else ()),
    )
    found = {
        name: value
        for name, value in os.environ.items()
        if name not in without and (name.startswith(KEPT) or not name.startswith(left))
    }
    if cluster is not None:
        found.pop(CLUSTERS, None)
        found |= {CLUSTERS: cluster} if cluster else {}
    return found


def one_line(text: str) -> str:
    """Return a command's output as one escaped and truncated line."""
    words = "; ".join(plain(line.strip()) for line in text.splitlines() if line.strip())
    return words if len(words) <= SHOWN else f"{words[:SHOWN]} ..."
