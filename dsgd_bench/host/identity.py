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

BOOT = Path("/proc/sys/kernel/random/boot_id")
TIME, PROCESSES = Path("/proc/self/ns/time"), Path("/proc/self/ns/pid")

COPY = re.compile(r" \(\d+\)$")
"""Pattern of the suffix that `names` appends to duplicate host names."""

MOST = 100_000
"""Maximum length of a range in a host list; longer ranges are not expanded."""


class Host(Struct, frozen=True):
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


def here(name: str = "") -> Host:
    """Return this process's host; `name` is the MPI processor name, if known."""
    return Host(name or platform.node(), kernel(), namespace(TIME))


def kernel() -> str:
    """Return the boot id of the running kernel; empty if unavailable."""
    try:
        return BOOT.read_text(encoding="utf-8").strip()
    except OSError:
        return ""


def namespace(path: Path) -> str:
    """Return the target of a namespace link in ``/proc``; empty if unavailable."""
    with suppress(OSError):
        return str(path.readlink())
    return ""


def names(hosts: Iterable[Host]) -> list[str]:
    """Return a unique host name per rank; a second host named ``a`` becomes ``a (2)``.

    Parameters
    ----------
    hosts : iterable of Host
        The host of each rank, in rank order.
    """
    kernels: dict[str, list[str]] = {}
    found = []
    for host in hosts:
        known = kernels.setdefault(host.name, [])
        if host.kernel not in known:
            known.append(host.kernel)
        number = known.index(host.kernel) + 1
        found.append(host.name if number == 1 else f"{host.name} ({number})")
    return found


def clocks(hosts: Iterable[Host]) -> list[int]:
    """Return the index of each rank's clock, numbered in order of first appearance.

    The host name is compared too, because virtual machines restored from one snapshot
    share a boot id. If the boot id is unknown, every rank gets its own index, since
    measuring the offset between two readers of the same clock is harmless.
    """
    numbers: dict[object, int] = {}
    return [
        numbers.setdefault(host if host.kernel else (rank, host), len(numbers))
        for rank, host in enumerate(hosts)
    ]


def same(written: str, name: str) -> bool:
    """Return whether a user-supplied name refers to the host called `name`.

    The comparison ignores case, and a short name matches that host in any domain.
    """
    one, other = (
        COPY.sub("", text).strip().rstrip(".").casefold() for text in (written, name)
    )
    short = one.partition(".")[0] == other.partition(".")[0]
    return one == other or (short and not ("." in one and "." in other))


def unknown(written: Iterable[str], names: Sequence[str]) -> list[str]:
    """Return the user-supplied names that match none of the given hosts."""
    return [word for word in written if not any(same(word, name) for name in names)]


def in_list(text: str) -> list[str]:
    """Expand a Slurm host list such as ``"n[01-03,7],login"`` into host names."""
    found = []
    for word in re.findall(r"(?:[^,\[]|\[[^\]]*\])+", text):
        head, _, rest = word.partition("[")
        numbers, _, tail = rest.partition("]")
        found += [f"{head}{number}{tail}" for number in _counted(numbers)]
    return found


def _counted(numbers: str) -> list[str]:
    """Expand ``"01-03,7"`` to ``["01", "02", "03", "7"]``, and ``""`` to ``[""]``."""
    found = []
    for part in numbers.split(","):
        first, _, last = part.partition("-")
        if last.isdecimal() and first.isdecimal() and int(last) - int(first) < MOST:
            found += [
                str(number).zfill(len(first))
                for number in range(int(first), int(last) + 1)
            ]
        else:
            found.append(part)
    return found
