"""The hosts that ``mpiexec`` takes from a host file, PBS, LSF or Grid Engine."""

import os
import re
from collections import Counter
from collections.abc import Callable
from itertools import cycle
from pathlib import Path

from dsgd_bench.io import files
from dsgd_bench.spec.machine import UNSET, Machine

Slots = list[tuple[str, int]]
"""Host names, each with the number of consecutive ranks that it takes."""

MAPPING_OPTIONS = (
    *("ppn", "perhost", "map-by", "npernode", "npersocket", "pernode", "ppr"),
    *("bynode", "byslot", "bycore", "cpu-list", "cpu-set"),
)
"""Options of ``mpiexec``, with one dash or two, that exclude a further mapping."""

PLACEMENT_OPTIONS = (
    "-N",
    "--nodes",
    *(f"-{name}" for name in MAPPING_OPTIONS),
    *(f"--{name}" for name in MAPPING_OPTIONS),
)
"""Prefixes of launcher options with which a machine file places the ranks itself."""


def _read_rows(path: str) -> list[list[str]]:
    lines = files.read_text(Path(path)).splitlines()
    return [words for line in lines if (words := line.partition("#")[0].split())]


def _read_node_file(path: str) -> Slots:
    return [_read_entry(" ".join(words)) for words in _read_rows(path)]


def _split_entries(text: str) -> Slots:
    return [_read_entry(entry) for entry in text.split(",")]


def _read_entry(text: str) -> tuple[str, int]:
    """Read ``node1``, ``node1:8`` or ``node1 slots=8``."""
    count = re.search(r"(?:^[^\s:]+:|\sslots=)([0-9]{1,6})\b", text)
    return re.split(r"[\s:]", text)[0], int(count[1]) if count else 1


def _read_grid_engine_file(path: str) -> Slots:
    return [(host, int(count)) for host, count, *_ in _read_rows(path)]


def _split_names(text: str) -> Slots:
    return [(host, 1) for host in text.split()]


def _split_pairs(text: str) -> Slots:
    words = text.split()
    return list(zip(words[::2], map(int, words[1::2]), strict=True))


HOST_VARIABLES: dict[str, Callable[[str], Slots]] = {
    "HYDRA_HOST_FILE": _read_node_file,
    "I_MPI_HYDRA_HOST_FILE": _read_node_file,
    "OMPI_MCA_orte_default_hostfile": _read_node_file,
    "PRTE_MCA_prte_default_hostfile": _read_node_file,
    "PBS_NODEFILE": _read_node_file,
    "LSB_MCPU_HOSTS": _split_pairs,
    "LSB_HOSTS": _split_names,
    "LSB_DJOB_HOSTFILE": _read_node_file,
    "PE_HOSTFILE": _read_grid_engine_file,
    "LOADL_HOSTFILE": _read_node_file,
    "COBALT_NODEFILE": _read_node_file,
}
"""The variables that give ``mpiexec`` its hosts, by precedence, with their readers."""

HOST_OPTIONS: dict[str, Callable[[str], Slots]] = {
    "f": _read_node_file,
    "hostfile": _read_node_file,
    "machinefile": _read_node_file,
    "H": _split_entries,
    "host": _split_entries,
    "hosts": _split_entries,
    "rankfile": lambda _: [],  # it places each rank itself
}
"""The options of ``mpiexec`` that name hosts, without their dashes, and the readers."""


def has_host_list(machine: Machine) -> bool:
    """Return whether a variable or an option of the launcher names the hosts."""
    return bool(_find_lists(machine))


def place_ranks(machine: Machine, ranks: int, per_node: int = 0) -> tuple[int, ...]:
    """Return the ranks on each listed host that gets any; empty if that is unknown.

    The hosts fill their slots in turn, or take `per_node` ranks each if that is given.
    """
    try:
        read, value = _find_lists(machine)[0]
        slots = [(host, count) for host, count in read(value) if count > 0]
    except (OSError, ValueError):  # the launcher reports it
        return ()
    if has_placement_option(machine):
        return (ranks,) if len(dict(slots)) == 1 else ()
    if per_node:
        slots = [(host, per_node) for host in dict(slots)]
    placed: Counter[str] = Counter()
    remaining = ranks
    for host, count in cycle(slots):
        placed[host] += min(count, remaining)
        remaining -= count
        if remaining <= 0:
            break
    return tuple(placed.values())


def has_placement_option(machine: Machine) -> bool:
    """Return whether the launcher has one of the `PLACEMENT_OPTIONS`."""
    return any(option.startswith(PLACEMENT_OPTIONS) for option in machine.launcher[1:])


def _find_lists(machine: Machine) -> list[tuple[Callable[[str], Slots], str]]:
    """Return the reader and the value of each list of hosts, by precedence."""
    found = []
    words = machine.launcher[1:]
    for word, following in zip(words, (*words[1:], ""), strict=False):
        name, _, value = word.lstrip("-").partition("=")
        if word.startswith("-") and name in HOST_OPTIONS:
            found.append((HOST_OPTIONS[name], value or following))
    variables = os.environ | machine.default_env
    for name, read in HOST_VARIABLES.items():
        if variables.get(name, "") not in ("", UNSET):
            found.append((read, variables[name]))
    return found
