"""Output tables of the probe: latencies, fits, RMA progress and compute times.

As in the OSU Micro-Benchmarks, comments begin with ``#`` and sizes are in bytes.
"""

import textwrap
from collections.abc import Mapping

from dsgd_bench.analysis.stats.medians import median
from dsgd_bench.spec.machine_profile import (
    ALLOCATED,
    INTER_NODE,
    INTRA_NODE,
    NO_PROGRESS,
    PASSIVE,
    Contention,
    MachineProfile,
    OperationTimings,
)
from dsgd_bench.tools.bench.output import OutputRow, format_table, spread_columns
from dsgd_bench.tools.probe.sampling import ProbeOptions, SampleSeries

US_PER_SECOND, MS_PER_SECOND = 1e6, 1e3
WIDTH = 88

PAIR_TITLES = {INTRA_NODE: "intra-node pair", INTER_NODE: "inter-node pair"}

PROGRESS_TITLE = "Asynchronous RMA progress"


def format_latencies(title: str, by_operation: Mapping[str, SampleSeries]) -> list[str]:
    """Format the median times of all operations, with one row per size."""
    medians = {
        name: dict(zip(series.sizes, series.measured().medians, strict=True))
        for name, series in by_operation.items()
    }
    rows: list[OutputRow] = []
    for size in sorted(set().union(*medians.values())):
        row = {"Size": str(size)}
        for name, times in medians.items():
            row[name] = f"{US_PER_SECOND * times[size]:.4g}" if size in times else "-"
        rows.append(row)
    return [f"# {title}, median (us)", *format_table(rows)]


def format_details(
    title: str, series: SampleSeries, options: ProbeOptions
) -> list[str]:
    """Format the detailed statistics of one operation, with one row per size."""
    rows: list[OutputRow] = []
    for size, samples in zip(series.sizes, series.samples, strict=True):
        initiations, completions = samples.T.tolist()
        latency = median(completions)
        rows.append(
            {
                "Size": str(size),
                "Latency(us)": f"{US_PER_SECOND * latency:.4g}",
                "Overhead(us)": f"{US_PER_SECOND * median(initiations):.4g}",
                "Bandwidth(MB/s)": f"{size / latency / 1e6:.4g}",
                **spread_columns(
                    "Latency",
                    completions,
                    options.percentiles,
                    full=options.full,
                    scale=US_PER_SECOND,
                ),
            }
        )
    return [f"# {title}", *format_table(rows)]


def format_fits(profile: MachineProfile) -> list[str]:
    """Format the fitted latency, bandwidth and residuals of each operation."""
    rows = [
        _fit_row(pair, name, measured)
        for pair, operations in profile.pairs.items()
        for name, measured in operations.items()
    ]
    for name in ("allreduce", "neighborhood"):
        for ranks, measured in getattr(profile, name).items():
            rows.append(_fit_row(f"{ranks} ranks", name, measured))
    for name, measured in profile.updates.items():
        rows.append(_fit_row(f"{profile.ranks} ranks", name, measured))
    return [
        "# Fit of time = latency + size / bandwidth; errors relative to the medians",
        *format_table(rows),
    ]


def _fit_row(participants: str, name: str, measured: OperationTimings) -> OutputRow:
    rate = f"{measured.rate / 1e9:.4g}" if measured.rate else "-"
    one_size = len(measured.sizes) == 1
    return {
        "Ranks": participants,
        "Operation": name,
        "Latency(us)": f"{US_PER_SECOND * measured.seconds:.4g}",
        "Overhead(us)": f"{US_PER_SECOND * measured.overhead:.4g}",
        "Bandwidth(Gbit/s)": rate,
        "Median error": "-" if one_size else f"{measured.residual_median:.0%}",
        "Max error": "-" if one_size else f"{measured.residual_max:.0%}",
    }


def format_contention(sharing: Contention) -> list[str]:
    """Format the times of the contention patterns and the fitted NIC parameters."""
    rows = [
        {
            "Pattern": name,
            "Measured(ms)": f"{MS_PER_SECOND * time.measured:.4g}",
            "Fitted(ms)": f"{MS_PER_SECOND * time.fitted:.4g}",
            "Error": f"{time.fitted / time.measured - 1:+z.0%}",
        }
        for name, time in sharing.patterns.items()
    ]
    cost = f"CPU time, at {sharing.cpu_rate / 1e9:.3g} Gbit/s (simulate --on-cpu)"
    return [
        f"# Contention: concurrent messages of {sharing.size} bytes among "
        f"{sharing.nodes} nodes",
        *format_table(rows),
        f"# NIC: duplex factor {sharing.duplex:.2f} (ideal 2), efficiency under "
        f"contention {sharing.crowded:.2f} (ideal 1)",
        f"# Transfers take {cost if sharing.cpu_rate else 'no CPU time'}",
    ]


def format_rma_progress(profile: MachineProfile) -> list[str]:
    """Format the results of the RMA progress test, with verdicts and advice."""
    rows = [
        {
            "Pair": pair,
            "Window": f"MPI_Win_{flavor}",
            "Operation": name,
            "No thread(ms)": f"{MS_PER_SECOND * timing.alone:.3g}",
            "With thread(ms)": f"{MS_PER_SECOND * timing.with_thread:.3g}",
            "Verdict": timing.verdict,
        }
        for pair, flavors in profile.busy.items()
        for flavor, operations in flavors.items()
        for name, timing in operations.items()
    ]
    lines = [
        f"# {PROGRESS_TITLE}: operations on a target that computes for "
        f"{MS_PER_SECOND * profile.busy_target:g} ms",
        *format_table(rows),
    ]
    for pair, flavors in profile.busy.items():
        verdicts = {timing.verdict for timing in flavors[ALLOCATED].values()}
        if verdicts == {PASSIVE}:
            summary = "yes: operations complete while the target computes"
        elif NO_PROGRESS in verdicts:
            summary = "no: some operations wait until the target calls MPI"
        else:
            summary = "only with a progress thread"
        lines.append(f"# {pair}: {summary}")
    for text in profile.remedies:
        lines += textwrap.wrap(
            text, WIDTH, initial_indent="# ", subsequent_indent="#   "
        )
    return lines


def format_codecs(profile: MachineProfile) -> list[str]:
    """Format the encode and decode throughput of the codecs."""
    rows = [
        {
            "Codec": name,
            "Encode(Gbit/s)": f"{spec.encode / 1e9:.4g}",
            "Decode(Gbit/s)": f"{spec.decode / 1e9:.4g}",
        }
        for name, spec in profile.codecs.items()
    ]
    title = f"# Codecs on all {profile.ranks} ranks at once, in uncompressed bits"
    return [title, *format_table(rows)]


def format_compute_times(profile: MachineProfile) -> list[str]:
    """Format the gradient times and the timer overhead."""
    rows = [
        {
            "Problem": kind,
            "Batch": str(gradient.batch),
            "Parameters": str(gradient.dimension),
            "Median(ms)": f"{MS_PER_SECOND * gradient.seconds:.4g}",
            "P10(ms)": f"{MS_PER_SECOND * gradient.p10:.4g}",
            "P90(ms)": f"{MS_PER_SECOND * gradient.p90:.4g}",
        }
        for kind, gradient in profile.gradients.items()
    ]
    return [
        f"# Gradient times on all {profile.ranks} ranks at once, default settings",
        *format_table(rows),
        f"# Reading the clock takes {1e9 * profile.timer:.0f} ns",
    ]
