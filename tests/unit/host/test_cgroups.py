"""Quotas and limits of cgroups: v1 and v2, nested, hybrid, and in containers."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from dsgd_bench.host import cgroups

V1 = "cgroup cgroup rw,{}"
V2 = "cgroup2 cgroup2 rw,nsdelegate"


class FakeRoot:
    """A fake root directory with ``/proc`` and cgroups."""

    def __init__(self, root: Path) -> None:
        self.root = root
        (root / "proc/self").mkdir(parents=True)

    def mounted(self, *mounts: tuple[str, str, str]) -> None:
        """Write the mount table: each mount's cgroup, mount point and type."""
        lines = [
            f"{30 + number} 25 0:{number} {inside} {place} rw,relatime - {kind}\n"
            for number, (inside, place, kind) in enumerate(mounts)
        ]
        other = "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n"
        (self.root / "proc/self/mountinfo").write_text(other + "".join(lines))

    def within(self, *lines: str) -> None:
        text = "".join(f"{line}\n" for line in lines)
        (self.root / "proc/self/cgroup").write_text(text)

    def group(self, path: str, **files: str) -> None:
        folder = self.root / path.lstrip("/")
        folder.mkdir(parents=True, exist_ok=True)
        for name, text in files.items():
            (folder / name.replace("__", ".")).write_text(text + "\n")

    @property
    def cores(self) -> float | None:
        return cgroups.smallest_quota(cgroups.cpu_quotas(self.root))


@pytest.fixture
def tree(tmp_path):
    return FakeRoot(tmp_path)


def test_reads_a_v2_cpu_quota(tree):
    tree.mounted(("/", "/sys/fs/cgroup", V2))
    tree.within("0::/job/step")
    tree.group("/sys/fs/cgroup/job/step", cpu__max="50000 100000")
    assert tree.cores == 0.5


def test_reads_a_v1_cpu_quota(tree):
    tree.mounted(
        ("/", "/sys/fs/cgroup/memory", V1.format("memory")),
        ("/", "/sys/fs/cgroup/cpu,cpuacct", V1.format("cpu,cpuacct")),
    )
    tree.within("4:memory:/", "3:cpu,cpuacct:/job")
    files = {"cpu__cfs_quota_us": "50000", "cpu__cfs_period_us": "100000"}
    tree.group("/sys/fs/cgroup/cpu,cpuacct/job", **files)
    assert tree.cores == 0.5


def test_smallest_quota_of_all_ancestors_applies(tree):
    tree.mounted(("/", "/sys/fs/cgroup", V2))
    tree.within("0::/slice/job/step")
    tree.group("/sys/fs/cgroup/slice", cpu__max="150000 100000")
    tree.group("/sys/fs/cgroup/slice/job", cpu__max="max 100000")
    tree.group("/sys/fs/cgroup/slice/job/step", cpu__max="400000 100000")
    assert sorted(cgroups.cpu_quotas(tree.root).values()) == [1.5, 4.0]
    assert tree.cores == 1.5


def test_hybrid_host_uses_the_hierarchy_with_the_controller(tree):
    tree.mounted(
        ("/", "/sys/fs/cgroup/cpu", V1.format("cpu")),
        ("/", "/sys/fs/cgroup/unified", V2),
    )
    tree.within("1:cpu:/job", "0::/job")
    files = {"cpu__cfs_quota_us": "25000", "cpu__cfs_period_us": "50000"}
    tree.group("/sys/fs/cgroup/cpu/job", **files)
    tree.group("/sys/fs/cgroup/unified/job")
    assert tree.cores == 0.5


@pytest.mark.parametrize("path", ["/", "/../other", "/docker/abc"])
def test_container_uses_the_mounted_cgroup(tree, path):
    inside = path if path == "/docker/abc" else "/"
    tree.mounted((inside, "/sys/fs/cgroup", V2))
    tree.within(f"0::{path}")
    tree.group("/sys/fs/cgroup", cpu__max="200000 100000")
    assert tree.cores == 2.0


def test_finds_a_cgroup_below_the_mount_point(tree):
    tree.mounted(("/docker/abc", "/sys/fs/cgroup", V2))
    tree.within("0::/docker/abc/inner")
    tree.group("/sys/fs/cgroup/inner", cpu__max="100000 100000")
    assert tree.cores == 1.0


@pytest.mark.parametrize(
    "text", ["max 100000", "", "-1", "0 100000", "50000 0", "x y", "1 2 3"]
)
def test_unlimited_and_malformed_quotas_are_ignored(tree, text):
    tree.mounted(("/", "/sys/fs/cgroup", V2))
    tree.within("0::/")
    tree.group("/sys/fs/cgroup", cpu__max=text)
    assert tree.cores is None


@pytest.mark.parametrize("missing", ["cgroup", "mountinfo", "both"])
def test_no_limits_without_cgroup_files(tree, missing):
    if missing != "mountinfo":
        tree.mounted()
    if missing != "cgroup":
        tree.within("0::/", "nonsense")
    assert tree.cores is None
    assert cgroups.available_memory(tree.root) is None


def test_reads_nested_v2_memory_limits(tree):
    tree.mounted(("/", "/sys/fs/cgroup", V2))
    tree.within("0::/job/step")
    used = "anon 300\nfile 500\nshmem 100"
    tree.group("/sys/fs/cgroup/job", memory__max="1000", memory__stat=used)
    tree.group("/sys/fs/cgroup/job/step", memory__max="max", memory__stat=used)
    assert cgroups.memory_limit(tree.root) == 1000
    assert cgroups.available_memory(tree.root) == 600


def test_reads_v1_memory_limits_including_hidden_ancestors(tree):
    tree.mounted(("/a/b", "/sys/fs/cgroup/memory", V1.format("memory")))
    tree.within("4:memory:/a/b")
    stat = "total_rss 300\ntotal_shmem 100\nhierarchical_memory_limit 900"
    files = {"memory__limit_in_bytes": str(2**63 - 4096), "memory__stat": stat}
    tree.group("/sys/fs/cgroup/memory", **files)
    assert cgroups.memory_limit(tree.root) == 900
    assert cgroups.available_memory(tree.root) == 500
    files["memory__stat"] = "total_rss 300"
    tree.group("/sys/fs/cgroup/memory", **files)
    assert cgroups.memory_limit(tree.root) is None


def real_group(version: int) -> Path:
    """Return the folder of a new real cgroup with a quota of half a core."""
    for group in cgroups.find_cgroups("cpu"):
        if group.version != version:
            continue
        folder = group.folder / f"dsgd-bench-test-{os.getpid()}"
        try:
            folder.mkdir()
            if version == 1:
                (folder / "cpu.cfs_period_us").write_text("100000")
                (folder / "cpu.cfs_quota_us").write_text("50000")
            else:
                (folder / "cpu.max").write_text("50000 100000")
        except OSError:
            if folder.exists():
                folder.rmdir()
            continue
        return folder
    pytest.skip(f"no CPU quota of cgroup version {version} can be made here")


@pytest.mark.parametrize("version", [1, 2])
def test_detects_the_quota_of_a_real_cgroup(version):
    folder = real_group(version)
    code = (
        f"open({str(folder / 'cgroup.procs')!r}, 'w').write('0');"
        "from dsgd_bench.host import provenance as p;"
        "print(p.usable_cores(), p.describe_host().cpu_quota)"
    )
    try:
        done = subprocess.run(
            [sys.executable, "-c", code], check=True, capture_output=True, text=True
        )
    finally:
        folder.rmdir()
    assert done.stdout.split() == ["0.5", "0.5"]
