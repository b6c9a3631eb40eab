"""Output tables of the probe: latencies, fits, RMA progress and compute times.

As in the OSU Micro-Benchmarks, comments begin with ``#`` and sizes are in bytes.
"""

import textwrap
from collections.abc import Mapping

from dsgd_bench.analysis.stats.medians import median
from dsgd_bench.bench.output import Row, spread, table
from dsgd_bench.probe.samples import ProbeOptions, Series
from dsgd_bench.spec.machine_profile import (
    ALLOCATED,
    FAR,
    NEAR,
    NONE,
    PASSIVE,
    Measured,
    Profile,
    Sharing,
)

US, MS = 1e6, 1e3
WIDTH = 88

CLASSES = {NEAR: "intra-node pair", FAR: "inter-node pair"}

PROGRESS_TITLE = "Asynchronous RMA progress"


def latencies(title: str, found: Mapping[str, Series]) -> list[str]:
    """Format the median times of all operations, with one row per size.

    Parameters
    ----------
    title : str
        Heading of the table.
    found : mapping
        The series of each operation, by name.
    """
    medians = {
        name: dict(zip(series.sizes, series.measured().medians, strict=True))
        for name, series in found.items()
    }
    rows: list[Row] = []
    for size in sorted(set().union(*medians.values())):
        row = {"Size": str(size)}
        for name, times in medians.items():
            row[name] = f"{US * times[size]:.4g}" if size in times else "-"
        rows.append(row)
    return [f"# {title}, median (us)", *table(rows)]


def details(title: str, series: Series, options: ProbeOptions) -> list[str]:
    """Format the detailed statistics of one operation, with one row per size."""
    rows: list[Row] = []
    for size, samples in zip(series.sizes, series.samples, strict=True):
        starts, whole = samples.T.tolist()
        latency = median(whole)
        rows.append(
            {
                "Size": str(size),
                "Latency(us)": f"{US * latency:.4g}",
                "Overhead(us)": f"{US * median(starts):.4g}",
                "Bandwidth(MB/s)": f"{size / latency / 1e6:.4g}",
                **spread(
                    "Latency",
                    whole,
                    options.percentiles,
                    full=options.full,
                    per_second=US,
                ),
            }
        )
    return [f"# {title}", *table(rows)]


def lines(profile: Profile) -> list[str]:
    """Format the fitted latency, bandwidth and residuals of each operation."""
    rows = [
        _line(pair, name, found)
        for pair, operations in profile.pairs.items()
        for name, found in operations.items()
    ]
    for name in ("allreduce", "neighborhood"):
        for ranks, found in getattr(profile, name).items():
            rows.append(_line(f"{ranks} ranks", name, found))
    for name, found in profile.updates.items():
        rows.append(_line(f"{profile.ranks} ranks", name, found))
    return [
        "# Fit of time = latency + size / bandwidth; errors relative to the medians",
        *table(rows),
    ]


def _line(who: str, name: str, found: Measured) -> Row:
    rate = f"{found.rate / 1e9:.4g}" if found.rate else "-"
    one_size = len(found.sizes) == 1
    return {
        "Ranks": who,
        "Operation": name,
        "Latency(us)": f"{US * found.seconds:.4g}",
        "Overhead(us)": f"{US * found.overhead:.4g}",
        "Bandwidth(Gbit/s)": rate,
        "Median error": "-" if one_size else f"{found.residual_median:.0%}",
        "Max error": "-" if one_size else f"{found.residual_max:.0%}",
    }


def sharing(found: Sharing) -> list[str]:
    """Format the times of the contention patterns and the fitted NIC parameters."""
    rows = [
        {
            "Pattern": name,
            "Measured(ms)": f"{MS * time.measured:.4g}",
            "Fitted(ms)": f"{MS * time.fitted:.4g}",
            "Error": f"{time.fitted / time.measured - 1:+z.0%}",
        }
        for name, time in found.patterns.items()
    ]
    cost = f"CPU time, at {found.cpu_rate / 1e9:.3g} Gbit/s (simulate --on-cpu)"
    return [
        f"# Contention: concurrent messages of {found.size} bytes among "
        f"{found.nodes} nodes",
        *table(rows),
        f"# NIC: duplex factor {found.duplex:.2f} (ideal 2), efficiency under "
        f"contention {found.crowded:.2f} (ideal 1)",
        f"# Transfers take {cost if found.cpu_rate else 'no CPU time'}",
    ]


def answers(profile: Profile) -> list[str]:
    """Format the results of the RMA progress test, with verdicts and advice."""
    rows = [
        {
            "Pair": pair,
            "Window": f"MPI_Win_{flavor}",
            "Operation": name,
            "No thread(ms)": f"{MS * answer.alone:.3g}",
            "With thread(ms)": f"{MS * answer.with_thread:.3g}",
            "Verdict": answer.verdict,
        }
        for pair, flavors in profile.busy.items()
        for flavor, operations in flavors.items()
        for name, answer in operations.items()
    ]
    return [
        f"# {PROGRESS_TITLE}: operations on a target that computes for "
        f"{MS * profile.busy_target:g} ms",
        *table(rows),
        *(f"# {pair}: {said}" for pair, said in _verdicts(profile)),
        *(line for sentence in profile.remedies for line in _wrapped(sentence)),
    ]


def _wrapped(sentence: str) -> list[str]:
    return textwrap.wrap(sentence, WIDTH, initial_indent="# ", subsequent_indent="#   ")


def _verdicts(profile: Profile) -> list[tuple[str, str]]:
    """Return the overall RMA progress verdict for each pair of ranks."""
    found = []
    for pair, flavors in profile.busy.items():
        verdicts = {answer.verdict for answer in flavors[ALLOCATED].values()}
        if verdicts == {PASSIVE}:
            said = "yes: operations complete while the target computes"
        elif NONE in verdicts:
            said = "no: some operations wait until the target calls MPI"
        else:
            said = "only with a progress thread"
        found.append((pair, said))
    return found


def codecs(profile: Profile) -> list[str]:
    """Format the encode and decode throughput of the codecs."""
    rows = [
        {
            "Codec": name,
            "Encode(Gbit/s)": f"{found.encode / 1e9:.4g}",
            "Decode(Gbit/s)": f"{found.decode / 1e9:.4g}",
        }
        for name, found in profile.codecs.items()
    ]
    title = f"# Codecs on all {profile.ranks} ranks at once, in uncompressed bits"
    return [title, *table(rows)]


def computing(profile: Profile) -> list[str]:
    """Format the gradient times and the timer overhead."""
    rows = [
        {
            "Problem": kind,
            "Batch": str(found.batch),
            "Parameters": str(found.dimension),
            "Median(ms)": f"{MS * found.seconds:.4g}",
            "P10(ms)": f"{MS * found.p10:.4g}",
            "P90(ms)": f"{MS * found.p90:.4g}",
        }
        for kind, found in profile.gradients.items()
    ]
    return [
        f"# Gradient times on all {profile.ranks} ranks at once, default settings",
        *table(rows),
        f"# Reading the clock takes {1e9 * profile.timer:.0f} ns",
    ]
