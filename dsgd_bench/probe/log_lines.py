"""Removal of launcher prefixes and NCCL's debug output from benchmark logs.

nccl-tests prints a row in three parts: the size, and the results of two measurements.
NCCL writes its messages to the same stream, so they can split a row into fragments.
"""

import re
from collections.abc import Container, Iterator

_PREFIX = re.compile(
    r"(?:\s|\ufeff|\d{4}-\d\d-\d\dT[\d:.]+Z"  # time stamps of container logs
    r"|\[\d{4}-\d\d-\d\d [\d:.]+\]"  # NCCL_DEBUG_TIMESTAMP_LEVELS
    r"|\d+:(?=\s)"  # srun --label
    r"|\[[^\]\s]+\](?:<std\w+>:)?)*"  # mpirun --tag-output, mpiexec -prepend-rank
)
_COLOR = re.compile(r"\x1b\[[\d;]*m")
_MESSAGE = re.compile(r":\d{1,10}:\d{1,10} \[\d+\] (?:\S+ )?NCCL [A-Z]+\b")
"""Start of a debug message after its host name: process, thread, device and level."""

_ROW_START = re.compile(r"\d+ \d+ [a-z]")
_ROW_REST = re.compile(r"\d[\d.e+]* \d+\.\d+ \d+\.\d+")
"""Time, algorithm bandwidth and bus bandwidth."""

MAX_HOST_LENGTH = 255
"""Maximum length of a host name in DNS."""


def clean_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield the numbers and texts of the lines, with split rows joined again.

    Columns are separated by one space. Blank lines, and messages within rows, are
    omitted.
    """
    hosts: set[str] = set()
    fragments: list[str] = []
    start = 0
    for number, raw in enumerate(text.splitlines(), 1):
        line = " ".join(_PREFIX.sub("", _COLOR.sub("", raw), count=1).split())
        if message := _MESSAGE.search(line):
            before = line[: message.start()]
            if " " in before:
                line = _without_host(before, hosts)
            else:
                hosts.add(before)
        if fragments and _ROW_REST.match(line):
            fragments.append(line)
            continue
        is_row = _ROW_START.match(line)
        if fragments and (is_row or line.startswith("#")):
            yield start, " ".join(fragments)
            fragments = []
        if is_row and message:
            start, fragments = number, [line]
        elif line:
            yield number, line
    if fragments:
        yield start, " ".join(fragments)


def _without_host(line: str, hosts: Container[str]) -> str:
    """Remove the host name of a message, and its prefixes, from the end of a line.

    No space precedes the name, and it may start with a digit, so it is recognized from
    earlier messages.
    """
    for length in range(min(len(line), MAX_HOST_LENGTH), 0, -1):
        if line[-length:] in hosts:
            line = line[:-length]
            return line.partition("[")[0].rstrip() if line[0].isdigit() else line
    return line
