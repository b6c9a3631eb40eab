"""Provenance and machine file settings of runs, flattened for comparison."""

from collections.abc import Mapping, Sequence
from typing import Any

from dsgd_bench.analysis.labels import ENV_PREFIX
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.arrays.compiled import NUMPY
from dsgd_bench.host import provenance
from dsgd_bench.host.public_variables import select_communication_variables

VOLATILE_KEYS = (
    "environment",
    "time_utc",
    "load_average",
    "executable",
    "cpus_allowed",
    "placement",
    "clocks",
    "slurm_nodes",
    "kernel_id",  # changes with each boot
    "known_bugs",
    "planned_nodes",  # has its own warning
    "transport_why",
    "gpus",  # one entry per rank; the GPU model is under "gpu"
    "held_out_samples",  # a property of the problem
    "metric_name",  # likewise
    "mixed_precision",  # follows from compute.precision and the GPU model
    "workload_caveats",  # has its own warning
    "samples_vary",  # likewise
    "widened_weights",  # likewise
    "sample_fingerprint",  # likewise
    "unhashed_modules",  # likewise
    "snapshot_budget",  # has its own warning
    "bare_traffic",  # measured before each run
    "gradient_cpu_seconds",  # measured for each run
    "link_rates",  # likewise
    "ring_probe",  # measured once per job
    "all_reduce_seconds",  # likewise
    "all_reduce",  # the faster method, which may change between jobs if it is a tie
    "all_reduce_timings",
    "markers_excluded",  # a property of the algorithm
    "reads_whole_models",  # likewise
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


def tuning_variables(run: RunMetrics) -> dict[str, str] | None:
    """Return the tuning variables of rank 0; None if they are unknown or irrelevant."""
    variables = run.provenance.get("environment")
    if run.fabric == "virtual" or not isinstance(variables, Mapping):
        return None
    return select_communication_variables(variables)


def mixed_variables(runs: Sequence[RunMetrics]) -> dict[str, list[str | None]]:
    """Return the tuning variables that differ between runs with as many ranks.

    The defaults of dsgd-bench depend on the number of ranks. A variable of a sweep or
    of a machine file is omitted, because those are compared as settings.

    Returns
    -------
    dict
        The value of each such variable in every run; None where it is not known.
    """
    recorded = [tuning_variables(run) for run in runs]
    swept = {key for run in runs for key in run.trial.factors}
    swept |= {key for key, x in machine_settings(runs).items() if len(set(x)) > 1}
    mixed = {}
    for name in sorted({name for each in recorded for name in each or ()}):
        values = [x if x is None else x.get(name, provenance.UNSET) for x in recorded]
        pairs = zip(runs, values, strict=True)
        seen = {(run.trial.ranks, x) for run, x in pairs if x is not None}
        if len(seen) > len(dict(seen)) and ENV_PREFIX + name not in swept:
            mixed[name] = values
    return mixed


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
