"""CPU quotas and memory limits from Linux control groups (cgroups).

A container, a batch system or systemd may limit a process to half a core. Such a limit
is visible only in the cgroup; the CPU affinity mask is unchanged. Cgroups are nested,
and the tightest limit applies. Cgroup v1, v2 and hybrid hosts are supported.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from msgspec import Struct

UNLIMITED = 2**60
"""Limits of this many bytes or more mean no limit; v1 reports 2^63 rounded to pages."""

ROOT = Path("/")


class Group(Struct, frozen=True):
    """The cgroup of this process, or one of its ancestors.

    Attributes
    ----------
    folder : Path
        Directory of its control files.
    version : int
        The cgroup version, 1 or 2.
    """

    folder: Path
    version: int

    @property
    def identity(self) -> str:
        """An id that is unique on this machine and the same inside every container."""
        status = self.folder.stat()
        return f"{status.st_dev}:{status.st_ino}"

    def number(self, name: str) -> int:
        """Return the integer in one of the cgroup's files.

        Raises
        ------
        OSError, ValueError
            If the file is missing or does not hold an integer, such as ``max``.
        """
        return int((self.folder / name).read_text(encoding="utf-8"))

    def table(self, name: str) -> dict[str, int]:
        """Return the name-value pairs in one of the cgroup's files.

        Raises
        ------
        OSError, ValueError
            If the file is missing or malformed.
        """
        words = (self.folder / name).read_text(encoding="utf-8").split()
        return dict(zip(words[::2], map(int, words[1::2]), strict=True))


def groups(controller: str, root: Path = ROOT) -> Iterator[Group]:
    """Yield this process's cgroups for a controller, from innermost to outermost.

    Parameters
    ----------
    controller : str
        ``"cpu"`` or ``"memory"``.
    root : Path
        Root of the file system; tests pass a different one.
    """
    with suppress(OSError, ValueError):
        mounts = _mounts(controller, root)
        for line in (
            (root / "proc/self/cgroup").read_text(encoding="utf-8").splitlines()
        ):
            number, controllers, path = line.split(":", 2)
            version = 2 if (number, controllers) == ("0", "") else 1
            if version in mounts and (
                version == 2 or controller in controllers.split(",")
            ):
                top, inside = mounts[version]
                for folder in _chain(top, inside, path):
                    yield Group(folder, version)


def _mounts(controller: str, root: Path) -> dict[int, tuple[Path, str]]:
    """Return the mount point and the cgroup mounted there, by cgroup version."""
    found: dict[int, tuple[Path, str]] = {}
    for line in (root / "proc/self/mountinfo").read_text(encoding="utf-8").splitlines():
        before, _, after = line.partition(" - ")
        inside, place = (_unescaped(word) for word in before.split()[3:5])
        kind, _, options = after.split(" ", 2)
        if kind == "cgroup2":
            version = 2
        elif kind == "cgroup" and controller in options.split(","):
            version = 1
        else:
            continue
        found.setdefault(version, (root / place.lstrip("/"), inside))
    return found


def _unescaped(word: str) -> str:
    return word.replace("\\040", " ").replace("\\011", "\t").replace("\\134", "\\")


def _chain(top: Path, inside: str, path: str) -> Iterator[Path]:
    """Yield the directories from a cgroup up to the mounted one.

    In a container, the mounted cgroup is often the process's own, while its path is
    reported as seen from the host. Only the mount point is yielded in that case.
    """
    inside = inside.rstrip("/")
    below = path.removeprefix(inside) if path.startswith(inside + "/") else ""
    parts = [part for part in below.split("/") if part]
    if ".." in parts:  # the cgroup is outside the root of its namespace
        parts = []
    for count in range(len(parts), -1, -1):
        folder = top.joinpath(*parts[:count])
        if folder.is_dir():
            yield folder


def quotas(root: Path = ROOT) -> dict[str, float]:
    """Return the CPU quota in cores of each cgroup of this process, by identity.

    All processes in a cgroup share its quota. Cgroups without a quota are omitted.
    """
    found = {}
    for group in groups("cpu", root):
        with suppress(OSError, ValueError):
            found[group.identity] = _quota(group)
    return found


def _quota(group: Group) -> float:
    """Return a cgroup's CPU quota in cores; raise ValueError if it has none."""
    if group.version == 2:
        quota, period = map(
            int, (group.folder / "cpu.max").read_text(encoding="utf-8").split()
        )
    else:
        quota = group.number("cpu.cfs_quota_us")
        period = group.number("cpu.cfs_period_us")
    if quota <= 0 or period <= 0:
        raise ValueError(quota)
    return quota / period


def tightest(quotas: Mapping[str, float]) -> float | None:
    """Return the smallest quota in cores, or None if there is no quota."""
    return min(quotas.values(), default=None)


def memory_limit(root: Path = ROOT) -> int | None:
    """Return the smallest cgroup memory limit in bytes, or None if there is none."""
    return min((limit for limit, _ in _memory(root)), default=None)


def memory_left(root: Path = ROOT) -> int | None:
    """Return the bytes still available under the cgroup limits; None if unlimited.

    The page cache is reclaimable and does not count as used, but shared memory does.
    """
    return min((limit - used for limit, used in _memory(root)), default=None)


def _memory(root: Path) -> Iterator[tuple[int, int]]:
    """Yield (limit, usage) in bytes for every cgroup that has a memory limit."""
    for group in groups("memory", root):
        with suppress(OSError, ValueError):
            stat = group.table("memory.stat")
            if group.version == 2:
                limit = group.number("memory.max")
                used = stat.get("anon", 0) + stat.get("shmem", 0)
            else:  # an ancestor that is not visible here may have a tighter limit
                around = stat.get("hierarchical_memory_limit", UNLIMITED)
                limit = min(group.number("memory.limit_in_bytes"), around)
                used = stat.get("total_rss", 0) + stat.get("total_shmem", 0)
            if limit < UNLIMITED:
                yield limit, used
