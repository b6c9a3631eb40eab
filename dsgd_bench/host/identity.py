"""Host identity from the host name, the kernel's boot id and the time namespace.

Host names alone are unreliable. Different machines can have the same name (images,
containers, virtual machines), and one machine can have several names (containers,
emulated hosts). Three notions of identity are therefore used:

- *Clock.* The monotonic clock counts from boot and is shifted by Linux time namespaces.
  Ranks with the same boot id, time namespace and host name share a clock. All other
  ranks must measure their clock offsets.
- *Host.* Ranks with the same name and boot id share a network link, memory and GPUs.
- *Machine.* Ranks with the same boot id share CPU cores, whatever their host names.
"""

import platform
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from msgspec import Struct

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
TIME_NAMESPACE, PID_NAMESPACE = Path("/proc/self/ns/time"), Path("/proc/self/ns/pid")

DUPLICATE_SUFFIX = re.compile(r" \(\d+\)$")
"""Pattern of the suffix that `unique_names` appends to duplicate host names."""

MAX_RANGE_LENGTH = 100_000
"""Maximum length of a range in a host list; longer ranges are not expanded."""


class HostIdentity(Struct, frozen=True):
    """The identity of the host on which a process runs.

    Attributes
    ----------
    name : str
        Host name, for display; not necessarily unique.
    kernel : str
        Boot id of the running kernel; empty if unavailable.
    time : str
        The time namespace; empty if the kernel has none.
    """

    name: str
    kernel: str = ""
    time: str = ""


def local_host(name: str = "") -> HostIdentity:
    """Return this process's host; `name` is the MPI processor name, if known."""
    return HostIdentity(
        name or platform.node(), boot_id(), read_namespace(TIME_NAMESPACE)
    )


def boot_id() -> str:
    """Return the boot id of the running kernel; empty if unavailable."""
    try:
        return BOOT_ID.read_text(encoding="utf-8").strip()
    except OSError:
        return ""


def read_namespace(path: Path) -> str:
    """Return the target of a namespace link in ``/proc``; empty if unavailable."""
    with suppress(OSError):
        return str(path.readlink())
    return ""


def unique_names(hosts: Iterable[HostIdentity]) -> list[str]:
    """Return a unique host name per rank; a second host ``a`` becomes ``a (2)``."""
    boot_ids: dict[str, list[str]] = {}
    result = []
    for host in hosts:
        known = boot_ids.setdefault(host.name, [])
        if host.kernel not in known:
            known.append(host.kernel)
        number = known.index(host.kernel) + 1
        result.append(host.name if number == 1 else f"{host.name} ({number})")
    return result


def clock_indices(hosts: Iterable[HostIdentity]) -> list[int]:
    """Return the index of each rank's clock, numbered in order of first appearance.

    The host name is compared too, because virtual machines restored from one snapshot
    share a boot id. If the boot id is unknown, every rank gets its own index, since
    measuring the offset between two readers of the same clock is harmless.
    """
    indices: dict[object, int] = {}
    return [
        indices.setdefault(host if host.kernel else (rank, host), len(indices))
        for rank, host in enumerate(hosts)
    ]


def matches_host(user_name: str, name: str) -> bool:
    """Return whether a user-supplied name refers to the host called `name`.

    The comparison ignores case, and a short name matches that host in any domain.
    """
    first, second = (
        DUPLICATE_SUFFIX.sub("", text).strip().rstrip(".").casefold()
        for text in (user_name, name)
    )
    same_short_name = first.partition(".")[0] == second.partition(".")[0]
    return first == second or (same_short_name and not ("." in first and "." in second))


def unmatched_names(user_names: Iterable[str], names: Sequence[str]) -> list[str]:
    """Return the user-supplied names that match none of the given hosts."""
    return [
        user_name
        for user_name in user_names
        if not any(matches_host(user_name, name) for name in names)
    ]


def expand_host_list(text: str) -> list[str]:
    """Expand a Slurm host list such as ``"n[01-03,7],login"`` into host names."""
    hosts = []
    for entry in re.findall(r"(?:[^,\[]|\[[^\]]*\])+", text):
        head, _, rest = entry.partition("[")
        numbers, _, tail = rest.partition("]")
        hosts += [f"{head}{number}{tail}" for number in _expand_ranges(numbers)]
    return hosts


def _expand_ranges(numbers: str) -> list[str]:
    """Expand ``"01-03,7"`` to ``["01", "02", "03", "7"]``, and ``""`` to ``[""]``."""
    expanded = []
    for part in numbers.split(","):
        first, _, last = part.partition("-")
        if (
            last.isdecimal()
            and first.isdecimal()
            and int(last) - int(first) < MAX_RANGE_LENGTH
        ):
            expanded += [
                str(number).zfill(len(first))
                for number in range(int(first), int(last) + 1)
            ]
        else:
            expanded.append(part)
    return expanded
