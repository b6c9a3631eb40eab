"""Energy measurement of this host's CPUs (RAPL) and GPUs (NVML), in joules.

Linux exposes the RAPL counters under ``powercap``; on many systems only root can read
them. NVML has an energy counter for Volta and later GPUs.

A package that several powercap drivers expose is counted once, and GPUs that the job
may not open are left out. A GPU without a counter is left out of CPU runs; a GPU run on
such a host reports no energy.

Slurm's accounting cannot replace these counters. It covers a whole job step, including
start-up and evaluation, and sites that read power over IPMI sample it every 30 s by
default, which is longer than a short trial.
"""

import ctypes
import math
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path

from dsgd_bench.host import amd_gpus
from dsgd_bench.host.counters import read_counter, read_text

POWERCAP = Path("/sys/class/powercap")
SUMMED_ZONES = ("package", "dram")
"""Name prefixes of the RAPL zones that are summed. The other zones are parts of a
package or cover the whole platform."""

MSR_DRIVER = "intel-rapl"
"""The preferred powercap control type; AMD processors use it too."""

NVML = "libnvidia-ml.so.1"
MICRO, MILLI = 1e-6, 1e-3

EnergyCounter = Callable[[], float]
"""A function that returns cumulative joules since an arbitrary origin."""


class EnergyMeter:
    """An energy meter that sums this host's counters, starting at its creation.

    RAPL counters wrap around every few minutes, so `read` must be called more often
    than that. GPUs without an energy counter are left out, unless `require_gpus` was
    called.
    """

    def __init__(self, powercap: Path = POWERCAP, library: str = NVML) -> None:
        zones = [_RaplZone(path) for path in _find_zones(powercap)]
        self._counters: list[EnergyCounter] = [zone.read for zone in zones]
        gpus = _gpu_counters(library) if zones else {}
        counted = [read for read in gpus.values() if not math.isnan(read())]
        self._counters += counted
        self._covers_gpus = 0 < len(counted) == len(gpus)
        self._lock = threading.Lock()
        self._start = 0.0
        self._start = self.read()

    def require_gpus(self) -> None:
        """Report NaN from here on unless every accessible GPU has an energy counter.

        For a run on GPUs, the energy of the processors alone would be misleading.
        """
        if not self._covers_gpus:
            self._counters = []

    def read(self) -> float:
        """Return the joules used since creation; NaN if a counter is unavailable."""
        if not self._counters:
            return math.nan
        with self._lock:  # an out-of-order reading would look like a wraparound
            return sum(counter() for counter in self._counters) - self._start


class _RaplZone:
    """One RAPL counter, corrected for wraparound."""

    def __init__(self, path: Path) -> None:
        self._file = path / "energy_uj"
        self._range = read_counter(path / "max_energy_range_uj")
        self._last, self._wraparounds = 0.0, 0

    def read(self) -> float:
        now = read_counter(self._file)
        self._wraparounds += now < self._last
        self._last = now
        return (now + self._wraparounds * self._range) * MICRO


def unavailable_reason(powercap: Path = POWERCAP, library: str = NVML) -> str:
    """Return why some or all runs on this host report no energy; empty if all do."""
    zones = _find_zones(powercap)
    if not zones:
        return f"no CPU energy counters (RAPL) under {powercap}"
    for zone in zones:
        for file in (zone / "energy_uj", zone / "max_energy_range_uj"):
            if math.isnan(read_counter(file)):
                return (
                    f"{file} cannot be read: many systems restrict it to root; ask an "
                    "administrator for chmod a+r"
                )
    gpus = _gpu_counters(library)
    if missing := [str(index) for index, read in gpus.items() if math.isnan(read())]:
        return (
            f"NVML has no energy counter for GPU {', '.join(missing)} (it needs Volta "
            "or later): CPU runs report energy without it, GPU runs report none"
        )
    if not gpus and amd_gpus.find_gpus():
        return (
            "the energy of AMD GPUs is not read: CPU runs report energy without them, "
            "GPU runs report none"
        )
    return ""


def _find_zones(powercap: Path) -> list[Path]:
    """Return the package and DRAM zones of a single powercap control type.

    Several drivers can expose the same counter, such as ``intel-rapl:0`` and
    ``intel-rapl-mmio:0``.
    """
    by_driver: dict[str, list[Path]] = {}
    for path in sorted(powercap.glob("*:*")):
        if read_text(path / "name").startswith(SUMMED_ZONES):
            by_driver.setdefault(path.name.partition(":")[0], []).append(path)
    return by_driver.get(MSR_DRIVER) or next(iter(by_driver.values()), [])


def _gpu_counters(name: str) -> dict[int, EnergyCounter]:
    """Return a counter for every GPU that this process may open, by NVML index.

    NVML also counts GPUs that belong to other jobs, but returns no handle for them.
    """
    count = ctypes.c_uint(0)
    try:
        library = ctypes.CDLL(name)
        if library.nvmlInit_v2() or library.nvmlDeviceGetCount_v2(ctypes.byref(count)):
            return {}
    except (OSError, AttributeError):
        return {}
    counters: dict[int, EnergyCounter] = {}
    for index in range(count.value):
        device = ctypes.c_void_p()
        if not library.nvmlDeviceGetHandleByIndex_v2(index, ctypes.byref(device)):
            counters[index] = partial(_gpu_joules, library, device)
    return counters


def _gpu_joules(library: ctypes.CDLL, device: ctypes.c_void_p) -> float:
    """Return a GPU's energy counter; NaN if the GPU or an old driver has none."""
    query = getattr(library, "nvmlDeviceGetTotalEnergyConsumption", None)
    millijoules = ctypes.c_ulonglong(0)
    if query is None or query(device, ctypes.byref(millijoules)):
        return math.nan
    return millijoules.value * MILLI
