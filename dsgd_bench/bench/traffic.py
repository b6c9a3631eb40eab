"""``bench links``: raw-MPI traffic patterns versus the links' serialization time."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Self

from dsgd_bench import config
from dsgd_bench.analysis.stats.medians import median
from dsgd_bench.bench.flags import MIB, Options, Parser, short
from dsgd_bench.bench.output import Row, command, fom, header, spread, table
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.traffic_patterns import TRAFFIC_PATTERNS
from dsgd_bench.host.links import BITS_PER_BYTE, HostLinks
from dsgd_bench.io import printing
from dsgd_bench.spec.machine import LinksSpec, Machine

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

IN_TURN = 1.7
"""Ratio of two-way to one-way message time above which the two directions are
considered to be serialized."""

Times = Mapping[str, Sequence[float]]
"""Times in seconds, by traffic pattern."""

DESCRIPTION = """\
Time the algorithms' traffic patterns with raw MPI calls, compared with the
serialization time on the links."""


@dataclass(frozen=True)
class LinkOptions(Options):
    """Options of ``dsgd-bench bench links``.

    Attributes
    ----------
    sizes : tuple of int
        Model sizes in bytes.
    machine : Path or None
        Machine file, which defines how ranks are launched and the link bandwidths.
    ranks, iterations, warm_up, percentiles, full, words
        See `flags.Options`.
    """

    ranks: int = 4
    sizes: tuple[int, ...] = (4 * MIB,)
    iterations: int = 10
    warm_up: int = 1
    machine: Path | None = None

    @classmethod
    def from_argv(cls, words: Sequence[str]) -> Self:
        """Parse the command-line arguments, exiting if they are invalid."""
        parser = Parser(
            "links",
            DESCRIPTION,
            example="-n 4 --machine cluster.toml",
            iterations=cls.iterations,
            warm_up=cls.warm_up,
        )
        parser.add_sizes(cls.sizes)
        parser.add_ranks(cls.ranks)
        parser.add_argument(
            "--machine",
            type=Path,
            help="machine file that defines how ranks are launched and, in [links], "
            "the link bandwidths (default: this host)",
        )
        return cls(**vars(parser.parse_args(words)), words=tuple(words))


def links(fabric: "MpiFabric", options: LinkOptions) -> None:
    """Time each traffic pattern on the links between the ranks; rank 0 prints.

    Raises
    ------
    ConfigError
        If there is only one rank.
    """
    from dsgd_bench.fabric.mpi.raw_traffic import time_patterns

    if fabric.size < 2:
        raise ConfigError(
            "the benchmark 'links' needs at least 2 ranks: start it as `dsgd-bench "
            "bench links -n 4`"
        )
    machine = config.read_machine(options.machine) if options.machine else Machine()
    hosts = fabric.nodes()
    facts = {
        "MPI library": fabric.library,
        "Sizes": ", ".join(map(short, options.sizes)),
        "Iterations": f"{options.iterations} per pattern, interleaved; warm-up "
        f"{options.warm_up}; the slowest rank is reported",
        "Links": HostLinks(tuple(hosts), machine.links.rate, machine.links.hosts).label
        + " per direction, from the machine file"
        if machine.links.rate
        else "bandwidth measured with one message, per direction and rank",
        **{name: form.summary for name, form in TRAFFIC_PATTERNS.items()},
    }
    lines = header(fabric, "links: raw-MPI traffic vs. serialization time", facts)
    found = {
        nbytes: time_patterns(
            fabric,
            list(TRAFFIC_PATTERNS),
            nbytes,
            iterations=options.iterations,
            warm_up=options.warm_up,
        )
        for nbytes in options.sizes
    }
    if fabric.rank == 0:
        printing.print_lines([*lines, *report(found, hosts, machine.links, options)])


def report(
    found: Mapping[int, Times],
    hosts: Sequence[str],
    spec: LinksSpec,
    options: LinkOptions,
) -> list[str]:
    """Return the table, the figures of merit and the command, as lines.

    Parameters
    ----------
    found : mapping of int to mapping
        Times of each traffic pattern in seconds, by model size in bytes.
    hosts : sequence of str
        Host name of each rank.
    spec : LinksSpec
        Link settings from the machine file.
    options : LinkOptions
        The benchmark's options.
    """
    rows: list[Row] = []
    figures: list[str] = []
    for nbytes, times in found.items():
        line = _line(hosts, spec, nbytes, median(times["message"]))
        for name, form in TRAFFIC_PATTERNS.items():
            seconds = times[name]
            least = float(line.busy(form.models(len(hosts)) * nbytes).max())
            over = median(seconds) / least if least else None  # None on a single host
            rows.append(
                {
                    "Pattern": name,
                    "Size": str(nbytes),
                    "Median(ms)": f"{1e3 * median(seconds):.4g}",
                    "Serialization(ms)": f"{1e3 * least:.4g}",
                    "Ratio": f"{over:.3f}" if over else "-",
                    **spread("Time", seconds, options.percentiles, full=options.full),
                }
            )
            if over:
                word = f"links_{name}_{short(nbytes)}".replace("-", "_")
                figures.append(fom(word, over, "1"))
    return [
        *table(rows),
        *_advice(found),
        *figures,
        command("links", options.words),
    ]


def _line(
    hosts: Sequence[str], spec: LinksSpec, nbytes: int, message: float
) -> HostLinks:
    """Return the specified links, or else one per rank at the measured bandwidth."""
    if spec.rate:
        return HostLinks(tuple(hosts), spec.rate, spec.hosts)
    return HostLinks(
        tuple(map(str, range(len(hosts)))), BITS_PER_BYTE * nbytes / message, {}
    )


def _advice(found: Mapping[int, Times]) -> list[str]:
    """Return a hint if messages in opposite directions are serialized."""
    in_turn = [
        short(nbytes)
        for nbytes, times in found.items()
        if median(times["pairs"]) > IN_TURN * median(times["message"])
    ]
    if not in_turn:
        return []
    return [
        f"# Messages of {', '.join(in_turn)} in opposite directions are serialized: "
        "with UCX over TCP, try UCX_RNDV_SCHEME=am in [env] of the machine file"
    ]
