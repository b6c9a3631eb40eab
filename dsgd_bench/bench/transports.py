"""``bench transports``: GPU-to-GPU transfers by staging, GPU-aware MPI and CUDA IPC."""

from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

import numpy as np

from dsgd_bench import arrays
from dsgd_bench.analysis.stats.medians import median
from dsgd_bench.arrays import Array, rng
from dsgd_bench.bench.averaging import alone, both
from dsgd_bench.bench.flags import MIB, Options, Parser, short
from dsgd_bench.bench.output import (
    Row,
    command,
    fom,
    header,
    spread,
    table,
    write_json,
)
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.neighbor_exchange import NeighborExchange
from dsgd_bench.exchanges.replicas import Replicas
from dsgd_bench.io import printing

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

HOST = "host"
WAYS = ("staged", "gpu-aware", "ipc")

DESCRIPTION = """\
Time GPU-to-GPU model transfers by staging through host memory, by GPU-aware
MPI and by CUDA IPC."""


@dataclass(frozen=True)
class TransportOptions(Options):
    """Options of ``dsgd-bench bench transports``.

    Attributes
    ----------
    sizes : tuple of int
        Model sizes in bytes.
    device : str
        ``"cuda"``, or ``"cpu"`` to measure host memory only.
    json : Path or None
        Output file for all samples.
    ranks, iterations, warm_up, percentiles, full, words
        See `flags.Options`.
    """

    sizes: tuple[int, ...] = (4 * MIB, 100 * MIB)
    device: str = "cuda"
    json: Path | None = None

    @classmethod
    def from_argv(cls, words: Sequence[str]) -> Self:
        """Parse the command-line arguments, exiting if they are invalid."""
        parser = Parser(
            "transports",
            DESCRIPTION,
            example="-m 1M:16M --json transports.json",
            iterations=cls.iterations,
            warm_up=cls.warm_up,
        )
        parser.add_sizes(cls.sizes)
        parser.add_argument(
            "--device",
            choices=("cuda", "cpu"),
            default=cls.device,
            help="device that holds the models; cpu times host memory only "
            "(default: %(default)s)",
        )
        parser.add_json()
        return cls(**vars(parser.parse_args(words)), words=tuple(words))


@dataclass(frozen=True)
class Found:
    """Seconds per iteration for one operation, size and transport."""

    operation: str
    nbytes: int
    way: str
    seconds: list[float]


def transports(fabric: "MpiFabric", options: TransportOptions) -> None:
    """Time averaging, exchange and all-reduce on each transport; rank 0 prints.

    Raises
    ------
    ConfigError
        If there are not exactly two ranks, or a requested GPU is unavailable.
    """
    if fabric.size != 2:
        raise ConfigError(
            f"the benchmark 'transports' runs on 2 ranks, not {fabric.size}: start it "
            "as `dsgd-bench bench transports`"
        )
    fabrics: dict[str, Any] = {HOST: fabric}
    facts = {
        "MPI library": fabric.describe()["mpi_library"],
        "Sizes": ", ".join(map(short, options.sizes)) + ", float32",
        "Iterations": f"{options.iterations}, warm-up {options.warm_up}",
        "average": "pairwise averaging as in AD-PSGD, by rank 0 while rank 1 idles",
        "exchange": "one model per direction, as in SGP and D-PSGD; slower rank",
        "all-reduce": "in-place all-reduce of a gradient; slower rank",
    }
    if options.device == "cuda":
        fabrics |= _on_gpus(fabric, facts)
    found = [
        one
        for nbytes in options.sizes
        for way, carrier in fabrics.items()
        for one in _measure(carrier, nbytes, way, options)
    ]
    lines = header(fabric, "transports: GPU-to-GPU transfers", facts)
    if fabric.rank == 0:
        printing.print_lines([*lines, *report(found, options)])
        if options.json:
            rows = [asdict(one) for one in found]
            write_json(options.json, command("transports", options.words), facts, rows)


def _on_gpus(fabric: "MpiFabric", facts: dict[str, str]) -> dict[str, Any]:
    """Return a fabric per working transport; record why the others fail in `facts`."""
    gpu = arrays.get_device("cuda", fabric.rank)
    gpu.limit_memory(fabric.gather(gpu.identifier).count(gpu.identifier), 1.0)
    from dsgd_bench.fabric.gpu.fabric import create_gpu_fabric

    about = gpu.describe()
    facts["GPU"] = (
        f"{about['name']}, {about['ranks']} ranks on it, MPS {about['mps']}, CuPy "
        f"{about['cupy']}, driver for CUDA {about['driver'] // 1000}"
    )
    fabrics: dict[str, Any] = {}
    for way in WAYS:
        try:
            fabrics[way] = create_gpu_fabric(fabric, gpu, way)  # type: ignore[arg-type]
        except ConfigError as error:
            facts[way] = str(error)
    return fabrics


def _measure(
    fabric: Any, nbytes: int, way: str, options: TransportOptions
) -> list[Found]:
    """Time the operations that apply to the transport `way`. Collective."""
    values = rng.generator(0, "bench", fabric.rank).random(nbytes // 4, np.float32)
    x = getattr(fabric, "gpu", arrays.HOST).put(values)
    arrays.finish(x)
    found = []
    for operation, run, interleaved in _operations(fabric, x, way):
        times = interleaved(fabric, (run,), options.iterations, options.warm_up)[0]
        found.append(Found(operation, nbytes, way, times))
    return found


def _operations(fabric: Any, x: Array, way: str) -> Any:
    """Yield each operation's name, function and timer, allocating one at a time."""
    if way != "gpu-aware":
        with Replicas(fabric, x, lambda _x, _g: None) as replicas:
            yield "average", partial(replicas.average_with, 1 - fabric.rank), alone
    if way != "ipc":
        out, into, other = x.copy(), np.empty_like(x), 1 - fabric.rank
        with NeighborExchange(fabric) as exchange:
            run: Callable[[], None] = partial(
                exchange.run, [(out, other)], [(into, other)]
            )
            yield "exchange", run, both
        yield "all-reduce", partial(fabric.average, x), both


def report(found: Sequence[Found], options: TransportOptions) -> list[str]:
    """Return the table, the figures of merit and the command, as lines."""
    rows: list[Row] = []
    lines = []
    for one in sorted(found, key=lambda f: (f.operation, f.nbytes)):
        seconds = median(one.seconds)
        rows.append(
            {
                "Operation": one.operation,
                "Size": str(one.nbytes),
                "Transport": one.way,
                "Median(ms)": f"{1e3 * seconds:.4g}",
                "GB/s": f"{one.nbytes / seconds / 1e9:.3g}",
                **spread("Time", one.seconds, options.percentiles, full=options.full),
            }
        )
        name = f"{one.operation}_{one.way}_{short(one.nbytes)}".replace("-", "_")
        lines.append(fom(f"transport_{name}", 1e3 * seconds, "ms"))
    return [*table(rows), *lines, command("transports", options.words)]
