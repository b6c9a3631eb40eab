"""CPU contention from synthetic kernel counters."""

import math

import pytest

from dsgd_bench.host import cpu_contention
from dsgd_bench.host.cpu_contention import (
    CpuCounters,
    CpuMeter,
    CpuTimes,
    RankUsage,
    contention_variables,
    read_counters,
)
from dsgd_bench.trace.variables import CPU_VARIABLES

SECONDS = 100.0


def cpu(busy, *, sampled=None, steal=0.0):
    return CpuTimes(busy if sampled is None else sampled, SECONDS - busy - steal, steal)


def variables(cpus, *ranks, throttled=0.0):
    """Return the variables of the first rank; a rank is (CPU list, CPU seconds)."""
    usage = [RankUsage("kernel", *rank) for rank in ranks]
    used = CpuCounters(SECONDS, ranks[0][1], 30.0, throttled, dict(enumerate(cpus)))
    return contention_variables(used, usage[0], usage)


FOREIGN = {
    "own ranks fill the cores": ([cpu(100), cpu(100)], [("0-1", 50)] * 4, 0),
    "two busy processes": ([cpu(100), cpu(100)], [("0-1", 10)] * 4, 160),
    "load outside the cpuset": ([cpu(40), cpu(100)], [("0", 20)] * 2, 0),
    "pinned ranks": ([cpu(100), cpu(100), cpu(100)], [("0", 100), ("1", 50)], 50),
    "ticks hit the ranks": ([cpu(20, sampled=90)], [("0", 20)], 0),
    "sandbox without counts": ([CpuTimes(0, 0, 0)], [("0", 20)], 0),
    "stolen time": ([cpu(60, sampled=100, steal=40)], [("0", 60)], 0),
}


@pytest.mark.parametrize("case", FOREIGN)
def test_foreign_time_is_the_busy_time_of_the_jobs_cpus_minus_its_own(case):
    cpus, ranks, expected = FOREIGN[case]
    assert variables(cpus, *ranks)["foreign_cpu"] == pytest.approx(expected, abs=0.05)


def test_steal_and_throttling_are_means_over_cpus():
    cpus = [cpu(10, steal=20), cpu(10, steal=40), cpu(0), cpu(0, steal=90)]
    result = variables(cpus, ("0-1", 10), ("0-2", 10), throttled=50.0)
    assert (result["steal"], result["throttled"]) == pytest.approx((30, 25), abs=0.05)


def test_reads_the_kernels_files(tmp_path):
    files = {
        "proc/thread-self/schedstat": "7000000000 2500000000 12",
        "proc/stat": "cpu  9 9 9 9 9 9 9 9\ncpu3 100 20 30 400 50 6 4 70 0 0\nintr 1",
        "proc/self/cgroup": "0::/job",
        "proc/self/mountinfo": "1 1 0:1 / /cg rw - cgroup2 cgroup2 rw",
        "cg/job/cpu.stat": "nr_throttled 3\nthrottled_usec 1500000",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    counters = read_counters(tmp_path)
    assert (counters.core_wait, counters.throttled) == pytest.approx((2.5, 1.5))
    assert counters.cpus == {3: pytest.approx((1.5, 4.6, 0.7))}
    assert counters.since(counters) == (0, 0, 0, 0, {3: (0, 0, 0)})


def test_missing_counters_are_nan(tmp_path):
    used = read_counters(tmp_path).since(read_counters(tmp_path))
    own = RankUsage("", "0-1", 0.0)
    result = contention_variables(used, own, [own])
    del result["cpu_interval"]
    assert all(map(math.isnan, result.values()))


def test_meter_ignores_the_ranks_of_other_machines(monkeypatch):
    readings = [
        CpuCounters(0, 0, 0, 0, {0: CpuTimes(0, 0, 0)}),
        CpuCounters(SECONDS, 10, 30, 0, {0: cpu(100)}),
    ]
    module = "dsgd_bench.host.cpu_contention"
    monkeypatch.setattr(f"{module}.read_counters", lambda: readings.pop(0))
    monkeypatch.setattr(f"{module}.placement.allowed_cpus", lambda: {0})
    meter = CpuMeter(lambda own: [own, own, RankUsage("other", "0-7", 500.0)])
    meter.start()
    expected = dict(zip(CPU_VARIABLES, (SECONDS, 30, 80, 0, 0), strict=True))
    assert meter.stop() == pytest.approx(expected, abs=0.05)


def test_the_ranks_of_other_emulated_hosts_are_no_foreign_load(monkeypatch):
    monkeypatch.setenv("DSGD_BENCH_SHARED_CORES", "1")
    monkeypatch.setattr(cpu_contention.placement, "allowed_cpus", lambda: {0})
    start = CpuCounters(0, 0, 0, 0, {0: CpuTimes(0, 0, 0)})
    stop = CpuCounters(SECONDS, 40, 30, 0, {0: CpuTimes(90, 10, 0)})
    monkeypatch.setattr(
        cpu_contention, "read_counters", iter([start, stop] * 2).__next__
    )
    monkeypatch.setattr(cpu_contention.identity, "boot_id", iter("ab").__next__)
    usages = []

    def gather(own):
        usages.append(own)
        return usages

    for meter in CpuMeter(gather), CpuMeter(gather):
        meter.start()
        variables = meter.stop()
    assert variables["foreign_cpu"] == pytest.approx(10, abs=0.05)


def test_the_cpu_time_of_loader_processes_is_the_ranks_own(tmp_path, monkeypatch):
    (tmp_path / "proc/77").mkdir(parents=True)
    (tmp_path / "proc/77/stat").write_text(f"77 (a) b) S {'1 ' * 10}300 50 9 9\n")
    monkeypatch.setattr(cpu_contention, "own_processes", {77, 78})
    monkeypatch.setattr(cpu_contention.time, "process_time", lambda: 1.0)
    assert read_counters(tmp_path).own == pytest.approx(4.5)
