"""Output of ``probe --from``: the fits, their errors, and the assumptions."""

import textwrap

from dsgd_bench.spec.argument_types import format_exact_size
from dsgd_bench.spec.machine_profile import (
    SEND_RECEIVE,
    MachineProfile,
    OperationTimings,
)
from dsgd_bench.tools.bench.output import OutputRow, format_table
from dsgd_bench.tools.probe.imported_profile import (
    MIN_BANDWIDTH_BYTES,
    PAIR_NAMES,
    ProfileImport,
    relative_errors,
)
from dsgd_bench.tools.probe.reproduction import allreduce_seconds
from dsgd_bench.tools.probe.tables import MS_PER_SECOND, US_PER_SECOND, WIDTH

SIZE_STEP = 8
"""Smallest ratio between the sizes at which the simulated all-reduce is shown."""


def format_import(source: ProfileImport, profile: MachineProfile) -> list[str]:
    """Return the lines that describe an imported profile."""
    fits = [
        {
            "Benchmark": name,
            **_line_cells(timings),
            "Sizes": str(len(timings.sizes)),
            "Median": f"{100 * timings.residual_median:.1f}",
            "Max": f"{100 * timings.residual_max:.1f}",
            "Largest size": f"{100 * relative_errors(timings)[-1]:+.1f}",
        }
        for name, timings in source.fits.items()
    ]
    links = [
        {"Link": PAIR_NAMES[pair], **_line_cells(operations[SEND_RECEIVE])}
        for pair, operations in profile.pairs.items()
    ]
    lines = [
        "# Fit of time = latency + size / bandwidth, with its errors in %",
        *format_table(fits),
        "",
        f"# Simulated network; ranks per node: {profile.ranks_per_node}",
        *format_table(links),
    ]
    if profile.allreduce:
        rows = [
            row
            for ranks in profile.allreduce
            for row in _allreduce_rows(profile, ranks)
        ]
        lines += ["", "# Measured and simulated all-reduce", *format_table(rows)]
    return [
        *lines,
        *_format_list("Assumed", source.assumptions),
        *_format_list("Skipped", source.skipped),
        *_format_list("Warnings", source.warnings),
    ]


def _line_cells(timings: OperationTimings) -> OutputRow:
    return {
        "Latency(us)": f"{US_PER_SECOND * timings.seconds:.4g}",
        "Bandwidth(Gbit/s)": f"{timings.rate / 1e9:.4g}" if timings.rate else "-",
    }


def _allreduce_rows(profile: MachineProfile, ranks: int) -> list[OutputRow]:
    """Compare a measured all-reduce with its simulation, which links may limit."""
    timings = profile.allreduce[ranks]
    # Only a few of the large measured sizes are shown.
    shown = [timings.sizes[-1]]
    for size in reversed(timings.sizes):
        if MIN_BANDWIDTH_BYTES <= size <= shown[-1] / SIZE_STEP:
            shown.append(size)
    return [
        {
            "Ranks": str(ranks),
            "Size": format_exact_size(size),
            "Measured(ms)": f"{MS_PER_SECOND * measured:.4g}",
            "Simulated(ms)": f"{MS_PER_SECOND * simulated:.4g}",
            "Error(%)": f"{100 * (simulated / measured - 1):+.1f}",
        }
        for size, measured, simulated in zip(
            timings.sizes,
            timings.medians,
            allreduce_seconds(profile, ranks),
            strict=True,
        )
        if size in shown
    ]


def _format_list(title: str, items: list[str]) -> list[str]:
    lines = [
        line
        for item in items
        for line in textwrap.wrap(
            item, WIDTH, initial_indent="- ", subsequent_indent="  "
        )
    ]
    return ["", f"# {title}", *lines] if lines else []
