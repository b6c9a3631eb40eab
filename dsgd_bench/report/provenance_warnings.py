"""Warnings about runs in one table that differ in host, software or machine file."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.host import provenance
from dsgd_bench.report.evidence import Evidence

VOLATILE = (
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
    "bare_traffic",  # measured before each run
    "links",  # runs on different links are already separate configurations
)
"""Provenance keys that may differ between the runs of one table."""

IDLE = ("watchdog", "stop_margin", "when_stopped", "slurm.", "local.", "links.")
"""Prefixes of machine file keys that are not compared. They do not affect the results
of an uninterrupted run, except for links, which define separate configurations."""


def mixed_provenance(evidence: Evidence) -> Iterator[str]:
    """Warn if the runs of one table differ in their hosts or software."""
    # Compare each rank count separately, because more ranks may need more hosts.
    found: dict[tuple[str, int], set[str]] = {}
    for row in evidence.rows:
        for name, value in facts(row.provenance).items():
            found.setdefault((name, row.trial.ranks), set()).add(value)
    mixed = {name: values for (name, _), values in found.items() if len(values) > 1}
    if mixed:
        words = "; ".join(
            f"{name}: {' and '.join(sorted(values))}"
            for name, values in sorted(mixed.items())[:4]
        )
        yield (
            f"The runs differ in hardware or software ({words}). Their times are not"
            " comparable. Run the whole study on one machine with one MPI library, and"
            " use a separate results folder for each setup."
        )


def mixed_machines(evidence: Evidence) -> Iterator[str]:
    """Warn if the runs of one table used different machine file settings."""
    each = settings(evidence.rows)
    found = {key: set(values) for key, values in each.items() if len(set(values)) > 1}
    if found:
        words = "; ".join(
            f"{key}: {' and '.join(sorted(values))}"
            for key, values in list(found.items())[:4]
        )
        yield (
            f"The runs were started with different machine files ({words}). Their times"
            " are not comparable. Run the whole study with one machine file, and use a"
            " separate results folder for each machine file."
        )


def settings(rows: Sequence[RunMetrics]) -> dict[str, list[str]]:
    """Return, for each machine file key, its value in each run with a known file.

    Keys that match `IDLE` are omitted.
    """
    files = [row.machine for row in rows if row.machine]
    return {
        key: [each.get(key, provenance.UNSET) for each in files]
        for key in sorted({key for each in files for key in each})
        if not key.startswith(IDLE)
    }


def facts(provenance: Mapping[str, Any], prefix: str = "") -> dict[str, str]:
    """Flatten the provenance, omitting `VOLATILE` keys: ``{"host.cpu": ..., ...}``."""
    flat: dict[str, str] = {}
    for name, value in provenance.items():
        if name in VOLATILE or value is None:
            continue
        if isinstance(value, Mapping):
            flat |= facts(value, f"{prefix}{name}.")
        elif isinstance(value, list):
            flat[prefix + name] = ", ".join(sorted({str(item) for item in value}))
        else:
            flat[prefix + name] = str(value)
    return flat
