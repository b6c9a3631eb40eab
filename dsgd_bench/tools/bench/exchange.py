"""``bench exchange``: intra-node exchanges by shared memory, MPI and a raw baseline."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, Self, cast

import numpy as np

from dsgd_bench import graphs
from dsgd_bench.analysis.stats.medians import median, ratio_of_medians
from dsgd_bench.arrays import Array, plain_loops, rng
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.gossip.mixer import create_mixer
from dsgd_bench.exchanges.gossip.push_sum import push_sum
from dsgd_bench.exchanges.pairwise.replicas import Replicas
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.wrapped import WrappedFabric
from dsgd_bench.io import printing
from dsgd_bench.spec.argument_types import MIB, format_exact_size
from dsgd_bench.tools.bench.options import BenchmarkOptions
from dsgd_bench.tools.bench.output import (
    OutputRow,
    fom,
    format_command,
    format_header,
    format_table,
    spread_columns,
)
from dsgd_bench.tools.bench.timing import TimedCall, time_interleaved

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric
    from dsgd_bench.fabric.mpi.raw_shared_memory import RawSharedMemory


SHARED: Literal["shared"] = "shared"
MPI, RAW = "mpi", "raw"

FOM_NAMES = {MPI: "mpi", RAW: "bare"}
"""Spelling of each reference implementation in the figures of merit."""

TARGET_RATIO = 1.15
"""Target for the ratio of the framework's time to that of a plain C loop."""

DESCRIPTION = """\
Time intra-node model exchanges through shared memory and through the MPI
transport, compared with plain C loops over shared memory."""


@dataclass(frozen=True)
class ExchangeOptions(BenchmarkOptions):
    """Options of ``dsgd-bench bench exchange``."""

    sizes: tuple[int, ...] = (4 * MIB, 100 * MIB)
    iterations: int = 20
    warm_up: int = 2

    @classmethod
    def from_argv(cls, argv: Sequence[str]) -> Self:
        """Parse the command-line arguments, exiting if they are invalid."""
        parser = cls._make_parser("exchange", DESCRIPTION, example="-n 4 -m 4M")
        parser.add_ranks(cls.ranks, "number of ranks, at least 2")
        parser.add_sizes(cls.sizes)
        return cls(**vars(parser.parse_args(argv)), argv=tuple(argv))


@dataclass(frozen=True)
class ExchangeTimings:
    """Slowest-rank times in seconds of one exchange and size, by implementation."""

    exchange: str
    nbytes: int
    seconds: dict[str, list[float]]


def benchmark_exchanges(fabric: "MpiFabric", options: ExchangeOptions) -> None:
    """Compare implementations of intra-node exchanges; rank 0 prints. Collective.

    Raises
    ------
    ConfigError
        If there are fewer than two ranks, or the ranks do not all share memory.
    """
    from dsgd_bench.fabric.mpi.shared_memory_fabric import create_host_fabric

    if fabric.size < 2:
        raise ConfigError("the benchmark 'exchange' needs at least 2 ranks: use -n 2")
    node = create_host_fabric(fabric, SHARED, max(options.sizes))
    if len(node.reach) < fabric.size:
        raise ConfigError(
            "the benchmark 'exchange' compares exchanges within one node, but the "
            "ranks span several nodes: launch it on a single node"
        )
    setup = {
        "MPI library": fabric.library,
        "Sizes": ", ".join(map(format_exact_size, options.sizes)) + ", float32",
        "Iterations": f"{options.iterations}, warm-up {options.warm_up}",
        "mean": "all-reduce, as in AllReduce-SGD",
        "pair": "pairwise averaging, as in AD-PSGD, started by all even ranks at once",
        "mix": "averaging with both ring neighbors, as in D-PSGD",
        "push": "push-sum with one peer and de-biasing (x / w), as in SGP",
        "raw": f"{plain_loops.describe()} over shared memory, without locks and timers",
        "Target": f"shared / raw <= {TARGET_RATIO}",
    }
    lines = format_header(fabric, "exchange: shared memory vs. MPI transport", setup)
    timings = [
        timing
        for nbytes in options.sizes
        for timing in _measure({SHARED: node, MPI: fabric}, nbytes, options)
    ]
    cast(WrappedFabric, node).close()
    if fabric.rank == 0:
        printing.print_lines([*lines, *format_results(timings, options)])


def _measure(
    fabrics: dict[str, Fabric], nbytes: int, options: ExchangeOptions
) -> Iterator[ExchangeTimings]:
    """Time all implementations of each exchange at one size. Collective."""
    from dsgd_bench.fabric.mpi.raw_shared_memory import RawSharedMemory

    mpi: Any = fabrics[MPI]
    x = rng.generator(0, "bench", mpi.rank).random(max(1, nbytes // 4), np.float32)
    for name, prepare in EXCHANGES.items():
        with ExitStack() as stack:
            variants = {
                variant: prepare(stack, fabric, x.copy())
                for variant, fabric in fabrics.items()
            }
            raw = RawSharedMemory(mpi.comm, x)
            variants[RAW] = _prepare_raw_baseline(raw, name, mpi)
            yield ExchangeTimings(
                name, nbytes, time_interleaved(mpi, variants, options)
            )
            raw.close()
        fabrics[SHARED].reclaim()


def _prepare_allreduce(stack: ExitStack, fabric: Fabric, x: Array) -> TimedCall:
    del stack
    vector = fabric.zeros_like(x)
    vector[:] = x
    return partial(fabric.average, vector)


def _prepare_pairwise_average(stack: ExitStack, fabric: Fabric, x: Array) -> TimedCall:
    replicas = stack.enter_context(Replicas(fabric, x, lambda _x, _g: None))
    return partial(replicas.average_with, _partner(fabric))


def _partner(fabric: Fabric) -> int | None:
    """Return the next rank for even ranks, forming disjoint pairs; else None."""
    even = fabric.rank % 2 == 0 and fabric.rank + 1 < fabric.size
    return fabric.rank + 1 if even else None


def _prepare_neighbor_average(stack: ExitStack, fabric: Fabric, x: Array) -> TimedCall:
    mixer = create_mixer(fabric, x, graphs.make("ring", fabric.size))
    stack.enter_context(mixer)
    return mixer.mix


def _prepare_push_sum(stack: ExitStack, fabric: Fabric, x: Array) -> TimedCall:
    graph = graphs.make("one-peer-exponential", fabric.size)
    push = push_sum(fabric, x, graph)
    stack.enter_context(push)
    steps = iter(range(2**62))

    def step() -> None:
        push.mix(graph, next(steps))
        push.debias()

    return step


EXCHANGES: dict[str, Callable[[ExitStack, Fabric, Array], TimedCall]] = {
    "mean": _prepare_allreduce,
    "pair": _prepare_pairwise_average,
    "mix": _prepare_neighbor_average,
    "push": _prepare_push_sum,
}


def _prepare_raw_baseline(
    raw: "RawSharedMemory", name: str, fabric: Fabric
) -> TimedCall:
    """Return the raw shared-memory baseline of the exchange `name`."""
    ring = graphs.make("ring", fabric.size).neighbors[fabric.rank]
    previous = (fabric.rank - 1) % fabric.size
    variants: dict[str, TimedCall] = {
        "mean": raw.mean,
        "pair": raw.pair if _partner(fabric) else lambda: None,
        "mix": partial(raw.mix, (fabric.rank, *ring)),
        "push": partial(raw.push, (fabric.rank, previous)),
    }
    return variants[name]


def format_results(
    timings: Sequence[ExchangeTimings], options: ExchangeOptions
) -> list[str]:
    """Return the table, the figures of merit and the command, as lines."""
    rows: list[OutputRow] = []
    lines = []
    for timing in timings:
        times = timing.seconds
        row = {"Exchange": timing.exchange, "Size": str(timing.nbytes)}
        row |= {
            f"{variant}(ms)": f"{1e3 * median(times[variant]):.4g}" for variant in times
        }
        for other in (MPI, RAW):
            ratio = ratio_of_medians(times[SHARED], times[other])
            value = median(times[SHARED]) / median(times[other])
            row[f"shared/{other}"] = f"{value:.3f}"
            row[f"CI/{other}"] = f"{ratio.low:.2f}-{ratio.high:.2f}" if ratio else "-"
            size = format_exact_size(timing.nbytes)
            name = f"exchange_{timing.exchange}_over_{FOM_NAMES[other]}_{size}"
            lines.append(fom(name, value, "1"))
        for variant in times:
            row |= spread_columns(
                variant, times[variant], options.percentiles, full=options.full
            )
        rows.append(row)
    return [*format_table(rows), *lines, format_command("exchange", options.argv)]
