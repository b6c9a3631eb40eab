"""Host lists in Slurm's syntax, such as ``node[01-03,07]``."""

import re
from collections.abc import Iterable, Sequence
from itertools import groupby

from dsgd_bench.io.escape import printable

NUMBERED_NAME = re.compile(r"([\w.-]*[A-Za-z_.-])([0-9]{1,9})", re.ASCII)

MAX_LIST_LENGTH = 60
"""Characters of a list of hosts or ranks in a sentence."""


def format_hostlist(hosts: Iterable[str]) -> str:
    """Return the distinct hosts as a host list that expands to the same order.

    Only the final numbers of ordinary names are combined. The result is not quoted for
    a shell.
    """
    entries = []
    for prefix, members in groupby(dict.fromkeys(hosts), key=_find_prefix):
        names = list(members)
        if prefix and len(names) > 1:
            numbers = [name.removeprefix(prefix) for name in names]
            entries.append(f"{prefix}[{format_ranges(numbers)}]")
        else:
            entries += names
    return ",".join(entries)


def name_hosts(hosts: Sequence[str]) -> str:
    """Return a host list, or its beginning and the number of further hosts."""
    count = len(hosts)
    while count > 1 and len(format_hostlist(hosts[:count])) > MAX_LIST_LENGTH:
        count //= 2
    listed, rest = format_hostlist(hosts[:count]), len(hosts) - count
    return f"{listed} and {rest} more" if rest else listed


def locate_hosts(hosts: Iterable[str]) -> str:
    """Return " on hosts node[1-2]" as printable text, or ``""`` without any host."""
    names = sort_hosts(hosts)
    noun = "host" if len(names) == 1 else "hosts"
    return f" on {noun} {printable(name_hosts(names))}" if names else ""


def sort_hosts(hosts: Iterable[str]) -> list[str]:
    """Return the distinct hosts, with node9 before node10."""
    return sorted(set(hosts), key=lambda host: (len(host), host))


def format_ranges(numbers: Sequence[str]) -> str:
    """Return ``01-03,7`` for 01, 02, 03 and 7; a range is padded like its start."""
    ranges: list[tuple[str, str]] = []
    for number in numbers:
        if ranges:
            first, last = ranges[-1]
            if number == str(int(last) + 1).zfill(len(first)):
                ranges[-1] = first, number
                continue
        ranges.append((number, number))
    return ",".join(low if low == high else f"{low}-{high}" for low, high in ranges)


def _find_prefix(host: str) -> str:
    match = NUMBERED_NAME.fullmatch(host)
    return match[1] if match else ""
