"""Energy counters, read from fake sysfs folders and a mock GPU driver."""

import ctypes
import math
import shutil
import subprocess

import pytest

from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.fabric.step_timers import StepTimers
from dsgd_bench.host import energy
from tests.support.runs import synthetic

COUNTER_RANGE = 1000

DRIVER = """
int nvmlInit_v2(void) { return 0; }
int nvmlDeviceGetCount_v2(unsigned *count) { *count = 2; return 0; }
int nvmlDeviceGetHandleByIndex_v2(int number, void **device) {
    if (number == FORBIDDEN) return 4;
    *device = (void *)(long)(number + 1);
    return 0;
}
static long joules = 7;
void consume(int more) { joules += more; }
int nvmlDeviceGetTotalEnergyConsumption(void *device, unsigned long long *used) {
    if (!device) return 2;
    if ((long)device - 1 == UNSUPPORTED) return 3;
    *used = 1000 * joules * (long)device;
    return 0;
}
"""


@pytest.fixture
def system(tmp_path):
    class System:
        powercap = tmp_path / "powercap"

        def zone(self, place, name, used):
            folder = self.powercap / place
            folder.mkdir(parents=True, exist_ok=True)
            (folder / "name").write_text(f"{name}\n")
            (folder / "max_energy_range_uj").write_text(
                f"{COUNTER_RANGE * 1_000_000}\n"
            )
            (folder / "energy_uj").write_text(f"{int(used * 1e6)}\n")

        def meter(self, library="none.so"):
            return energy.EnergyMeter(self.powercap, str(library))

    return System()


def test_sums_package_and_dram_zones_but_not_subzones(system):
    for place, name in (
        ("intel-rapl:0", "package-0"),
        ("intel-rapl:0:0", "core"),
        ("intel-rapl:0:1", "dram"),
        ("intel-rapl:1", "package-1"),
        ("intel-rapl:2", "psys"),
    ):
        system.zone(place, name, 100)
    meter = system.meter()
    assert meter.read() == 0.0
    system.zone("intel-rapl:0", "package-0", 110)
    system.zone("intel-rapl:0:0", "core", 109)
    system.zone("intel-rapl:0:1", "dram", 101)
    system.zone("intel-rapl:1", "package-1", 120)
    assert meter.read() == pytest.approx(31.0)
    assert energy.unavailable_reason(system.powercap) == ""


def test_corrects_for_counter_wraparound(system):
    system.zone("intel-rapl:0", "package-0", 990)
    meter = system.meter()
    for used, total in ((995, 5), (15, 25), (900, 910), (10, 1020)):
        system.zone("intel-rapl:0", "package-0", used)
        assert meter.read() == pytest.approx(total)


def test_missing_or_unreadable_counters_give_nan_and_a_reason(system):
    assert math.isnan(system.meter().read())
    assert "no CPU energy counters" in energy.unavailable_reason(system.powercap)
    system.zone("intel-rapl:0", "package-0", 1)
    (system.powercap / "intel-rapl:0/energy_uj").unlink()
    assert math.isnan(system.meter().read())
    assert "cannot be read: many systems" in energy.unavailable_reason(system.powercap)


@pytest.mark.parametrize(
    "drivers", [("intel-rapl", "intel-rapl-mmio"), ("intel-rapl-mmio",)]
)
def test_a_zone_exposed_by_several_drivers_counts_once(system, drivers):
    def set_counters(joules):
        for driver in drivers:
            system.zone(f"{driver}:0", "package-0", joules)
            system.zone(f"{driver}:0:0", "dram", joules / 10)

    set_counters(0)
    meter = system.meter()
    set_counters(100)
    assert meter.read() == pytest.approx(110)


def test_an_unreadable_counter_range_is_reported(system):
    system.zone("intel-rapl:0", "package-0", 1)
    (system.powercap / "intel-rapl:0/max_energy_range_uj").unlink()
    assert math.isnan(system.meter().read())
    assert "max_energy_range_uj cannot be read" in energy.unavailable_reason(
        system.powercap
    )


@pytest.fixture
def nvml(tmp_path):
    """Return a function that builds a mock NVML with two GPUs."""
    if shutil.which("cc") is None:
        pytest.skip("there is no C compiler here")

    def build(*, forbidden=-1, unsupported=-1, symbol=True):
        source, library = tmp_path / "nvml.c", tmp_path / "libnvml.so"
        source.write_text(DRIVER if symbol else DRIVER.replace("TotalEnergy", "Other"))
        flags = [f"-DFORBIDDEN={forbidden}", f"-DUNSUPPORTED={unsupported}"]
        command = ["cc", "-shared", "-fPIC", *flags, source, "-o", library]
        subprocess.run(command, check=True)
        return str(library)

    return build


@pytest.mark.parametrize(
    ("driver", "cpu_run", "gpu_run", "missing"),
    [
        ({}, 310, 310, ""),
        ({"forbidden": 0}, 210, 210, ""),
        ({"unsupported": 1}, 110, math.nan, "GPU 1 "),
        ({"symbol": False}, 10, math.nan, "GPU 0, 1 "),
    ],
)
def test_a_gpu_without_a_counter_affects_gpu_runs_only(
    system, nvml, driver, cpu_run, gpu_run, missing
):
    library = nvml(**driver)
    system.zone("intel-rapl:0", "package-0", 1)
    meter = system.meter(library)
    system.zone("intel-rapl:0", "package-0", 11)
    ctypes.CDLL(library).consume(100)
    assert meter.read() == pytest.approx(cpu_run)
    meter.require_gpus()
    assert meter.read() == pytest.approx(gpu_run, nan_ok=True)
    reason = energy.unavailable_reason(system.powercap, library)
    assert missing in reason
    assert bool(reason) == bool(missing)


def test_a_gpu_run_without_nvml_reports_no_energy(system):
    system.zone("intel-rapl:0", "package-0", 1)
    meter = system.meter()
    meter.require_gpus()
    assert math.isnan(meter.read())


def test_the_doctor_says_that_amd_gpus_are_not_read(system, monkeypatch):
    system.zone("intel-rapl:0", "package-0", 1)
    monkeypatch.setattr(energy.amd_gpus, "find_gpus", lambda: ["a GPU"])
    assert "GPU runs report none" in energy.unavailable_reason(system.powercap, "none")


def test_step_timers_report_energy_since_timing_started():
    used = iter([100.0, 160.0])
    timers = StepTimers(lambda: 0.0, energy=lambda: next(used))
    timers.open()
    assert timers.drained()["energy"] == 60.0


@pytest.mark.parametrize("target", [0.5, None])
def test_aggregates_energy_once_per_host_weighted_by_time(target):
    toy = synthetic.make_trace(synthetic.make_trial(ranks=4, target=target), moments=50)
    assert summarize(toy).energy is None
    toy.arrays["node_rank"][:] = [0, 1, 0, 1]
    toy.arrays["energy"][:] = [300.0, 300.0, 500.0, 500.0]
    run = summarize(toy)
    seconds = run.target.seconds if target else run.times.per_epoch
    assert run.energy == pytest.approx(800 / toy["elapsed"].max() * seconds)
    toy.arrays["energy"][0] = math.nan
    assert summarize(toy).energy is None
