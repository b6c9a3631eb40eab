"""Provenance and machine file settings of runs, flattened for comparison."""

from collections.abc import Mapping, Sequence
from typing import Any

from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.arrays.compiled import NUMPY
from dsgd_bench.host import provenance

VOLATILE_KEYS = (
    "environment",
    "time_utc",
    "load_average",
    "executable",
    "cpus_allowed",
    "placement",
    "clocks",
    "kernel_id",  # changes with each boot
    "known_bugs",
    "transport_why",
    "gpus",  # one entry per rank; the GPU model is under "gpu"
    "held_out_samples",  # a property of the problem
    "metric_name",  # likewise
    "workload_caveats",  # has its own warning
    "snapshot_budget",  # has its own warning
    "bare_traffic",  # measured before each run
    "link_rates",  # likewise
    "links",  # runs on different links are already separate configurations
)
"""Provenance keys that may differ between the runs of one table."""

IGNORED_MACHINE_KEYS = (
    "watchdog",
    "gpu.nccl_timeout",
    "stop_margin",
    "when_stopped",
    "slurm.",
    "local.",
    "links.",
)
"""Prefixes of machine file keys that are not compared. They do not affect the results
of an uninterrupted run, except for links, which define separate configurations."""


def machine_settings(runs: Sequence[RunMetrics]) -> dict[str, list[str]]:
    """Return, for each machine file key, its value in each run with a known file.

    Keys that match `IGNORED_MACHINE_KEYS` are omitted.
    """
    machines = [run.machine for run in runs if run.machine]
    return {
        key: [machine.get(key, provenance.UNSET) for machine in machines]
        for key in sorted({key for machine in machines for key in machine})
        if not key.startswith(IGNORED_MACHINE_KEYS)
    }


def flatten_provenance(
    provenance: Mapping[str, Any], prefix: str = ""
) -> dict[str, str]:
    """Flatten the provenance, without `VOLATILE_KEYS`: ``{"host.cpu": ..., ...}``.

    A run that recorded no kernel path is from a version that had only NumPy.
    """
    flat: dict[str, str] = {}
    for name, value in provenance.items():
        if name in VOLATILE_KEYS or value is None:
            continue
        if isinstance(value, Mapping):
            flat |= flatten_provenance(value, f"{prefix}{name}.")
        elif isinstance(value, list):
            flat[prefix + name] = ", ".join(sorted({str(item) for item in value}))
        else:
            flat[prefix + name] = str(value)
    if flat and not prefix:
        flat.setdefault("host_kernels", NUMPY)
    return flat
