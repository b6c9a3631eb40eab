"""``bench average``: framework overhead of pairwise averaging over raw MPI calls."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Self

import numpy as np

from dsgd_bench.analysis.stats.medians import median, ratio_of_medians
from dsgd_bench.arrays import rng
from dsgd_bench.bench.flags import KIB, MIB, Options, Parser, short
from dsgd_bench.bench.output import Row, command, fom, header, spread, table
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.replicas import Replicas
from dsgd_bench.fabric import preflight
from dsgd_bench.fabric.step_timers import monotonic
from dsgd_bench.io import printing

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric
    from dsgd_bench.fabric.mpi.raw_averaging import RawPairAverage

RATIO_AIM = 1.3
"""Target for the ratio of the framework's time to the raw-MPI baseline's."""

BLOCKS = (64 * KIB, 128 * KIB, 256 * KIB, 512 * KIB, 1 * MIB)
"""Block sizes in bytes that the baseline tries, in addition to the whole model."""

TRIES = 7
"""Timings per block size. The size with the lowest median is used."""

BARRIERS = 200
"""Number of barriers timed to estimate the latency."""

DESCRIPTION = """\
Measure the framework's overhead for pairwise model averaging between two
ranks, compared with raw MPI calls."""


@dataclass(frozen=True)
class AverageOptions(Options):
    """Options of ``dsgd-bench bench average``.

    Attributes
    ----------
    sizes : tuple of int
        Model sizes in bytes.
    ranks, iterations, warm_up, percentiles, full, words
        See `flags.Options`.
    """

    sizes: tuple[int, ...] = (4 * MIB, 100 * MIB)

    @classmethod
    def from_argv(cls, words: Sequence[str]) -> Self:
        """Parse the command-line arguments, exiting if they are invalid."""
        parser = Parser(
            "average",
            DESCRIPTION,
            example="-m 1M:16M",
            iterations=cls.iterations,
            warm_up=cls.warm_up,
        )
        parser.add_sizes(cls.sizes)
        return cls(**vars(parser.parse_args(words)), words=tuple(words))


@dataclass(frozen=True)
class Comparison:
    """Timings for one size and scenario, in seconds; lists are per iteration."""

    nbytes: int
    situation: str
    block: int
    framework: list[float]
    bare: list[float]
    memcpy: float
    barrier: float


def average(fabric: "MpiFabric", options: AverageOptions) -> None:
    """Compare pairwise averaging with raw MPI calls; rank 0 prints. Collective.

    Raises
    ------
    ConfigError
        If there are not exactly two ranks.
    """
    if fabric.size != 2:
        raise ConfigError(
            f"the benchmark 'average' runs on 2 ranks, not {fabric.size}: start it as "
            "`dsgd-bench bench average`"
        )
    lines = _header(fabric, options)
    compared = [
        found for nbytes in options.sizes for found in _compare(fabric, nbytes, options)
    ]
    if fabric.rank == 0:
        printing.print_lines([*lines, *report(compared, options)])


def _header(fabric: "MpiFabric", options: AverageOptions) -> list[str]:
    verdict = preflight.preflight(fabric)
    answers = {
        answer.verdict
        for pair in verdict.pairs.values()
        for answer in pair.operations.values()
    }
    facts = {
        "MPI library": fabric.describe()["mpi_library"],
        "RMA progress": f"{', '.join(sorted(answers))}; progress thread: "
        + ("yes" if verdict.thread else "no"),
        "Sizes": ", ".join(map(short, options.sizes)) + ", float32",
        "Iterations": f"{options.iterations}, warm-up {options.warm_up}",
        "Framework": "Replicas.average_with; raw MPI: compare-and-swap locks, Get, "
        "Flush, average, Put in blocks",
        "alone": "rank 0 averages while rank 1 idles; both: both ranks average "
        "concurrently, and the slower one is reported",
        "Target": f"ratio <= {RATIO_AIM}",
    }
    return header(fabric, "average: pairwise averaging vs. raw MPI", facts)


def _compare(
    fabric: "MpiFabric", nbytes: int, options: AverageOptions
) -> list[Comparison]:
    """Measure one size, first with one rank averaging and then with both."""
    from dsgd_bench.fabric.mpi.raw_averaging import RawPairAverage

    length = max(1, nbytes // 4)
    x = rng.generator(0, "bench", fabric.rank).random(length, np.float32)
    memcpy = _memcpy(x)
    compared = []
    with Replicas(fabric, x.copy(), _unmoved) as replicas:
        bare = RawPairAverage(fabric.comm, x)
        for situation, interleaved in SITUATIONS.items():
            block = _best_block(fabric, bare, nbytes, interleaved)
            forms = (
                partial(replicas.average_with, 1 - fabric.rank),
                partial(bare.average, bare.blocks(block)),
            )
            times = interleaved(fabric, forms, options.iterations, options.warm_up)
            barrier = _barrier(fabric)
            compared.append(
                Comparison(
                    nbytes,
                    situation,
                    block,
                    framework=times[0],
                    bare=times[1],
                    memcpy=memcpy,
                    barrier=barrier,
                )
            )
        bare.close()
    return compared


def _unmoved(x: object, g: object) -> None:
    """Skip the gradient update, because this benchmark only averages models."""


Form = Callable[[], None]
Times = list[list[float]]


def alone(
    fabric: "MpiFabric", forms: Sequence[Form], iterations: int, warm_up: int
) -> Times:
    """Time `forms` interleaved on rank 0 while rank 1 idles; broadcast the times."""
    from dsgd_bench.fabric.mpi.raw_averaging import sleeping_barrier

    times: Times = [[] for _ in forms]
    if fabric.rank == 0:
        stream = rng.generator(0, "order")
        for _ in range(iterations + warm_up):
            for k in stream.permutation(len(forms)):
                started = fabric.now()
                forms[k]()
                times[k].append(fabric.now() - started)
    sleeping_barrier(fabric.comm)
    found: Times = fabric.gather([series[warm_up:] for series in times])[0]
    return found


def both(
    fabric: "MpiFabric", forms: Sequence[Form], iterations: int, warm_up: int
) -> Times:
    """Time `forms` interleaved on both ranks at once; keep the slower rank's times."""
    times: Times = [[] for _ in forms]
    stream = rng.generator(0, "order")  # the same on both ranks
    for _ in range(iterations + warm_up):
        for k in stream.permutation(len(forms)):
            fabric.barrier()
            started = fabric.now()
            forms[k]()
            times[k].append(fabric.now() - started)
    gathered = fabric.gather([series[warm_up:] for series in times])
    slower: Times = np.max(gathered, axis=0).tolist()
    return slower


SITUATIONS: dict[str, Callable[..., Times]] = {"alone": alone, "both": both}


def _best_block(
    fabric: "MpiFabric",
    bare: "RawPairAverage",
    nbytes: int,
    interleaved: Callable[..., Times],
) -> int:
    """Return the block size in bytes at which the raw-MPI baseline is fastest."""
    tried = [*(block for block in BLOCKS if block < nbytes), nbytes]
    forms = [partial(bare.average, bare.blocks(block)) for block in tried]
    medians = [median(times) for times in interleaved(fabric, forms, TRIES, 1)]
    return tried[int(np.argmin(medians))]


def _memcpy(x: "np.ndarray[Any, Any]") -> float:
    """Return the median time in seconds to copy `x`, with both ranks copying."""
    out, seconds = np.zeros_like(x), []
    for _ in range(TRIES + 1):
        started = monotonic()
        np.copyto(out, x)
        seconds.append(monotonic() - started)
    return median(seconds[1:])


def _barrier(fabric: "MpiFabric") -> float:
    """Return the median barrier time in seconds, an indicator of machine load."""
    seconds = []
    for _ in range(BARRIERS):
        started = fabric.now()
        fabric.comm.Barrier()
        seconds.append(fabric.now() - started)
    return median(seconds)


def report(compared: Sequence[Comparison], options: AverageOptions) -> list[str]:
    """Return the tables, the figures of merit and the command, as lines."""
    lines = table([_row(found, options) for found in compared])
    for found in compared:
        name = f"{short(found.nbytes)}_{found.situation}"
        framework, bare = median(found.framework), median(found.bare)
        lines += [
            fom(f"average_framework_{name}", 1e3 * framework, "ms"),
            fom(f"average_bare_{name}", 1e3 * bare, "ms"),
            fom(f"average_ratio_{name}", framework / bare, "1"),
        ]
    return [*lines, command("average", options.words)]


def _row(found: Comparison, options: AverageOptions) -> Row:
    row = {
        "Size": str(found.nbytes),
        "Scenario": found.situation,
        "Framework(ms)": f"{1e3 * median(found.framework):.4g}",
        "Raw(ms)": f"{1e3 * median(found.bare):.4g}",
    }
    ratio = ratio_of_medians(found.framework, found.bare)
    if ratio is not None:
        row |= {
            "Ratio": f"{ratio.value:.3f}",
            "Low": f"{ratio.low:.3f}",
            "High": f"{ratio.high:.3f}",
        }
    row |= {
        "Block": str(found.block),
        "Memcpy(ms)": f"{1e3 * found.memcpy:.4g}",
        "Barrier(us)": f"{1e6 * found.barrier:.3g}",
    }
    for name, times in (("Framework", found.framework), ("Raw", found.bare)):
        row |= spread(name, times, options.percentiles, full=options.full)
    return row
