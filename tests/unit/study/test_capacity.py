"""Messages about required and available CPU quota and shared memory."""

from types import SimpleNamespace

import pytest

from dsgd_bench import config
from dsgd_bench.host import provenance, shared_memory
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import capacity, plan
from dsgd_bench.study.ranks import launch

STUDY = """
[study]
ranks = [2, 4]
budget = { steps = 10 }
[problem]
kind = "message"
dimension = 262144
batch = 1
[[algorithm]]
kind = "allreduce"
"""


@pytest.fixture
def study(tmp_path):
    path = tmp_path / "s.toml"
    path.write_text(STUDY)
    return config.read_study(path)


@pytest.fixture
def set_cores(monkeypatch):
    """Return a function that sets this machine's core count and CPU quota."""

    def give(count, quota=None):
        monkeypatch.setattr(provenance, "physical_cores", lambda: count)
        quotas = {} if quota is None else {"group": quota}
        monkeypatch.setattr(provenance.cgroups, "cpu_quotas", lambda: quotas)

    return give


@pytest.fixture
def set_free_shm(monkeypatch):
    """Return a function that sets the free space in /dev/shm, in MiB."""

    def leave(mib):
        result = SimpleNamespace(f_bavail=mib, f_frsize=shared_memory.MIB)
        monkeypatch.setattr(shared_memory.os, "statvfs", lambda _: result)

    return leave


def test_warns_of_oversubscription_under_a_cpu_quota(set_cores):
    set_cores(2)
    assert capacity.oversubscription_warning(2, Machine()) == ""
    set_cores(1)
    assert capacity.oversubscription_warning(2, Machine()).startswith(
        "2 ranks on 1 cores: the cores"
    )
    set_cores(2, 0.5)
    message = capacity.oversubscription_warning(2, Machine())
    assert message.startswith("2 ranks on 0.5 cores (cgroup CPU quota: 0.5): the cores")
    assert launch.oversubscribes_cores(1, Machine())


def test_quota_above_the_core_count_adds_no_cores(set_cores):
    set_cores(2, 16.0)
    assert provenance.usable_cores() == 2


def test_plan_warns_of_too_few_cores_and_too_little_shared_memory(
    study, set_cores, set_free_shm
):
    set_cores(2, 0.5)
    set_free_shm(8)
    crowded, small = plan.capacity_warnings(study, Machine())
    assert crowded.startswith("4 ranks on 0.5 cores")
    # 4 ranks, a model of 1 MiB (float32) each
    need = 4 * (capacity.SHARED_BYTES_PER_RANK / capacity.MIB + 1)
    assert f"about {need:.0f} MiB" in small
    assert "8.0 MiB free" in small


def test_plan_ignores_this_machine_if_ranks_run_elsewhere(
    study, set_cores, set_free_shm
):
    set_cores(1)
    set_free_shm(1)
    assert (
        plan.capacity_warnings(study, Machine(launcher=("srun", "-n", "{ranks}"))) == []
    )


@pytest.mark.parametrize(
    ("status", "message", "killed"),
    [
        (7, "", True),
        (-7, "", True),
        (135, "", True),
        (139, "", True),
        (1, "not enough space for /dev/shm/sm_segment", True),
        (15, "", True),
        (1, "", False),
        (-9, "", False),
        (137, "", False),
    ],
)
def test_recognizes_failures_from_full_shared_memory(status, message, killed):
    assert capacity.indicates_full_shared_memory(status, [message]) is killed
