"""CPU quotas and memory limits from Linux control groups (cgroups).

A container, a batch system or systemd may limit a process to half a core. Such a limit
is visible only in the cgroup; the CPU affinity mask is unchanged. Cgroups are nested,
and the tightest limit applies. Cgroup v1, v2 and hybrid hosts are supported.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from msgspec import Struct

UNLIMITED_BYTES = 2**60
"""Limits of this many bytes or more mean no limit; v1 reports 2^63 rounded to pages."""

ROOT = Path("/")


class Cgroup(Struct, frozen=True):
    """The cgroup of this process, or one of its ancestors."""

    folder: Path
    version: int

    @property
    def identity(self) -> str:
        """An id that is unique on this machine and the same inside every container."""
        status = self.folder.stat()
        return f"{status.st_dev}:{status.st_ino}"

    def read_integer(self, name: str) -> int:
        """Return the integer in one of the cgroup's files.

        Raises
        ------
        OSError, ValueError
            If the file is missing or does not hold an integer, such as ``max``.
        """
        return int((self.folder / name).read_text(encoding="utf-8"))

    def read_table(self, name: str) -> dict[str, int]:
        """Return the name-value pairs in one of the cgroup's files.

        Raises
        ------
        OSError, ValueError
            If the file is missing or malformed.
        """
        fields = (self.folder / name).read_text(encoding="utf-8").split()
        return dict(zip(fields[::2], map(int, fields[1::2]), strict=True))


def find_cgroups(controller: str, root: Path = ROOT) -> Iterator[Cgroup]:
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
                mount_point, mounted_cgroup = mounts[version]
                for folder in _ancestors(mount_point, mounted_cgroup, path):
                    yield Cgroup(folder, version)


def _mounts(controller: str, root: Path) -> dict[int, tuple[Path, str]]:
    """Return the mount point and the cgroup mounted there, by cgroup version."""
    mounts: dict[int, tuple[Path, str]] = {}
    for line in (root / "proc/self/mountinfo").read_text(encoding="utf-8").splitlines():
        before, _, after = line.partition(" - ")
        # The kernel escapes spaces, tabs and backslashes in paths.
        mounted_cgroup, mount_point = (
            field.replace("\\040", " ").replace("\\011", "\t").replace("\\134", "\\")
            for field in before.split()[3:5]
        )
        kind, _, options = after.split(" ", 2)
        if kind == "cgroup2":
            version = 2
        elif kind == "cgroup" and controller in options.split(","):
            version = 1
        else:
            continue
        mounts.setdefault(version, (root / mount_point.lstrip("/"), mounted_cgroup))
    return mounts


def _ancestors(mount_point: Path, mounted_cgroup: str, path: str) -> Iterator[Path]:
    """Yield the directories from a cgroup up to the mounted one.

    In a container, the mounted cgroup is often the process's own, while its path is
    reported as seen from the host. Only the mount point is yielded in that case.
    """
    mounted_cgroup = mounted_cgroup.rstrip("/")
    relative = (
        path.removeprefix(mounted_cgroup)
        if path.startswith(mounted_cgroup + "/")
        else ""
    )
    parts = [part for part in relative.split("/") if part]
    if ".." in parts:  # the cgroup is outside the root of its namespace
        parts = []
    for count in range(len(parts), -1, -1):
        folder = mount_point.joinpath(*parts[:count])
        if folder.is_dir():
            yield folder


def cpu_quotas(root: Path = ROOT) -> dict[str, float]:
    """Return the CPU quota in cores of each cgroup of this process, by identity.

    All processes in a cgroup share its quota. Cgroups without a quota are omitted.
    """
    by_cgroup = {}
    for group in find_cgroups("cpu", root):
        with suppress(OSError, ValueError):
            if group.version == 2:
                text = (group.folder / "cpu.max").read_text(encoding="utf-8")
                quota, period = map(int, text.split())  # ValueError without a quota
            else:
                quota = group.read_integer("cpu.cfs_quota_us")
                period = group.read_integer("cpu.cfs_period_us")
            if quota > 0 and period > 0:
                by_cgroup[group.identity] = quota / period
    return by_cgroup


def smallest_quota(quotas: Mapping[str, float]) -> float | None:
    """Return the smallest quota in cores, or None if there is no quota."""
    return min(quotas.values(), default=None)


def memory_limit(root: Path = ROOT) -> int | None:
    """Return the smallest cgroup memory limit in bytes, or None if there is none."""
    return min((limit for limit, _ in _memory_limits(root)), default=None)


def available_memory(root: Path = ROOT) -> int | None:
    """Return the bytes still available under the cgroup limits; None if unlimited.

    The page cache is reclaimable and does not count as used, but shared memory does.
    """
    return min((limit - used for limit, used in _memory_limits(root)), default=None)


def _memory_limits(root: Path) -> Iterator[tuple[int, int]]:
    """Yield (limit, usage) in bytes for every cgroup that has a memory limit."""
    for group in find_cgroups("memory", root):
        with suppress(OSError, ValueError):
            stat = group.read_table("memory.stat")
            if group.version == 2:
                limit = group.read_integer("memory.max")
                used = stat.get("anon", 0) + stat.get("shmem", 0)
            else:  # an ancestor that is not visible here may have a tighter limit
                inherited = stat.get("hierarchical_memory_limit", UNLIMITED_BYTES)
                limit = min(group.read_integer("memory.limit_in_bytes"), inherited)
                used = stat.get("total_rss", 0) + stat.get("total_shmem", 0)
            if limit < UNLIMITED_BYTES:
                yield limit, used
