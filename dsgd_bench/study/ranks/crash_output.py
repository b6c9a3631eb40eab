"""Recognition of a crash's cause in the output of ranks, libraries and launchers."""

import re

from dsgd_bench.io.escape import printable

MAX_CHARACTERS = 200
"""Length to which a quoted line is cut."""

TIMEOUT_HEADER = "Timeout ("
"""Start of `faulthandler`'s output when it ends a rank in which no thread can run."""

DELAY_NOTICE = "Delaying for"
"""Start of Open MPI's announcement of a delayed abort, which gives no cause."""

ABORT_LINES = (
    r"Assertion failed in file \S+ at line.*",
    r"MPICH ERROR \[Rank.*",
    r"Abort\(-?\d+\) on node.*",
    r"MPI_ABORT was invoked on rank \d+",
    r"\*\*\* An error occurred in MPI_\w+",
    rf"{DELAY_NOTICE} \d+ seconds before aborting",
)
"""Lines with which MPICH, its derivatives and Open MPI announce that they end a job."""

CRASH_LINES = (
    *ABORT_LINES,
    r"Abort\(-?\d+\): Fatal error in [^,\n]*",
    r"Caught signal \d+ \([^:)]*",
    r"Fatal Python error: .*",
    r"Detected \d+ oom.kill event",
    r"Out Of Memory",
    r"exited on signal \d+ \([^)]*\)",
    r"EXIT STRING: .*",
    r"task \d+: (Segmentation fault|Aborted|Bus error|Killed)",
)
"""Lines on a rank's death, with causes before the launchers' reports of the effect."""

EPILOGUE = re.compile(
    r"^\W*$|^Try .*--help|\btasks? [\d,-]+: |Terminating|Terminated|CANCELLED|^=  "
)
"""Lines with which launchers end a failed step, whatever its cause."""


def find_last_message(output: str) -> str:
    """Return the last line that is not of a launcher's `EPILOGUE`, or ``""``."""
    lines = [line for line in output.splitlines() if not EPILOGUE.search(line)]
    return printable(lines[-1].strip()[:MAX_CHARACTERS]) if lines else ""


def find_abort(output: str) -> str:
    """Return the line with which an MPI library has begun to abort, or ``""``."""
    return _find_first(ABORT_LINES, output)


def find_crash(output: str) -> str:
    """Return the line that best explains a failed launch, or ``""``."""
    return _find_first(CRASH_LINES, output)


def _find_first(patterns: tuple[str, ...], output: str) -> str:
    for pattern in patterns:
        if match := re.search(pattern, output):
            line = match[0].strip()
            line += ")" * (line.count("(") > line.count(")"))
            return printable(line[:MAX_CHARACTERS])
    return ""
