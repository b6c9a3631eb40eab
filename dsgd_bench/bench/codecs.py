"""``bench codecs``: encoding and decoding throughput of compressors, versus a copy.

With several ranks, the compressed all-reduce is timed instead; see `coded_means`. This
module measures thread CPU time. The work is single-threaded and never blocks, and on a
loaded machine wall-clock time would include other processes, especially for long calls.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from time import thread_time
from typing import TYPE_CHECKING, Self, cast

import numpy as np

from dsgd_bench.analysis.stats.medians import median
from dsgd_bench.arrays import rng
from dsgd_bench.bench import coded_means
from dsgd_bench.bench.flags import MIB, Options, Parser, short
from dsgd_bench.bench.output import Row, command, fom, header, spread, table
from dsgd_bench.exchanges.codecs import CODECS, TopKCodec, allocate_encoded
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.host import provenance
from dsgd_bench.io import printing

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

SHARE = 0.01
"""Density: the fraction of elements that sparsifying codecs send."""

ZEROS = 0.9
"""Fraction of zeros in the sparse test vector, as in a mean of sparsified vectors."""

DESCRIPTION = """\
Measure the encoding and decoding throughput of each compression codec,
compared with a memory copy. With several ranks, time the compressed
all-reduce instead."""


@dataclass(frozen=True)
class CodecOptions(Options):
    """Options of ``dsgd-bench bench codecs``.

    Attributes
    ----------
    sizes : tuple of int
        Vector sizes in bytes.
    machine : Path or None
        Machine file, which defines how ranks are launched.
    ranks, iterations, warm_up, percentiles, full, words
        See `flags.Options`.
    """

    sizes: tuple[int, ...] = (4 * MIB, 100 * MIB)
    iterations: int = 20
    warm_up: int = 2
    ranks: int = 1
    machine: Path | None = None

    @classmethod
    def from_argv(cls, words: Sequence[str]) -> Self:
        """Parse the command-line arguments, exiting if they are invalid."""
        parser = Parser(
            "codecs",
            DESCRIPTION,
            example="-m 4M",
            iterations=cls.iterations,
            warm_up=cls.warm_up,
        )
        parser.add_sizes(cls.sizes)
        parser.add_ranks(cls.ranks, "number of ranks; 2 or more time the all-reduce")
        parser.add_argument(
            "--machine",
            type=Path,
            help="machine file that defines how ranks are launched (default: this "
            "host)",
        )
        return cls(**vars(parser.parse_args(words)), words=tuple(words))


@dataclass(frozen=True)
class Found:
    """Timings of one codec.

    Attributes
    ----------
    codec : str
        Name of the codec.
    nbytes, coded : int
        Size of the vector in bytes, before and after encoding.
    encode, decode, copy : list of float
        Seconds per iteration to encode, decode and copy the vector.
    """

    codec: str
    nbytes: int
    coded: int
    encode: list[float]
    decode: list[float]
    copy: list[float]


def codecs(fabric: Fabric, options: CodecOptions) -> None:
    """Time the codecs, or all-reduces on several ranks; rank 0 prints. Collective."""
    facts = {
        "CPU": provenance.describe_host().cpu,
        "Sizes": ", ".join(map(short, options.sizes)) + ", float32",
        "Iterations": f"{options.iterations}, warm-up {options.warm_up}",
        "Density": f"sparsifying codecs send {SHARE:.0%} of the elements",
    }
    if fabric.size > 1:
        facts["Uncompressed"] = (
            "MPI_Allreduce, interleaved with the compressed all-reduce"
        )
        lines = header(fabric, "codecs: compressed all-reduce", facts)
        lines += _means(cast("MpiFabric", fabric), options)
    else:
        facts["GB/s"] = "throughput in bytes of the uncompressed vector"
        facts["Copy"] = "memory copy of the vector, interleaved with the codecs"
        facts["Sparse"] = f"a vector with {ZEROS:.0%} zeros"
        facts["Time"] = "thread CPU time, which excludes other processes"
        lines = header(fabric, "codecs: encoding and decoding throughput", facts)
        found = [one for nbytes in options.sizes for one in measure(nbytes, options)]
        lines += report(found, options)
    if fabric.rank == 0:
        printing.print_lines([*lines, command("codecs", options.words)])


def _means(fabric: "MpiFabric", options: CodecOptions) -> list[str]:
    found = [
        one
        for nbytes in options.sizes
        for one in coded_means.measure(fabric, nbytes, SHARE, options)
    ]
    return coded_means.report(found, options)


def measure(nbytes: int, options: CodecOptions) -> list[Found]:
    """Time all codecs on one vector, interleaved in random order."""
    size, stream = max(1, nbytes // 4), rng.generator(0, "bench")
    values = stream.standard_normal(size, np.float32)
    read = np.zeros_like(values)
    forms: dict[str, Callable[[], None]] = {"copy": partial(np.copyto, read, values)}
    made = {str(name): make(values, SHARE) for name, make in CODECS.items()}
    vectors = dict.fromkeys(made, values)
    # only the time of top-k selection depends on the values
    made["top_sparse"] = TopKCodec(values, SHARE)
    vectors["top_sparse"] = values * (stream.random(size, np.float32) >= ZEROS)
    for name, codec in made.items():
        coded = allocate_encoded(codec, values)
        codec.encode(vectors[name], coded, 0)
        forms[f"encode {name}"] = partial(codec.encode, vectors[name], coded, 0)
        forms[f"decode {name}"] = partial(codec.decode, coded, read, 0)
    times: dict[str, list[float]] = {form: [] for form in forms}
    order = rng.generator(0, "order")
    for _ in range(options.warm_up + options.iterations):
        for form in order.permutation(list(forms)).tolist():
            started = thread_time()
            forms[form]()
            times[form].append(thread_time() - started)
    kept = {form: series[options.warm_up :] for form, series in times.items()}
    return [
        Found(
            name,
            values.nbytes,
            codec.nbytes,
            encode=kept[f"encode {name}"],
            decode=kept[f"decode {name}"],
            copy=kept["copy"],
        )
        for name, codec in made.items()
    ]


def report(found: Sequence[Found], options: CodecOptions) -> list[str]:
    """Return the table and the figures of merit, as lines."""
    rows: list[Row] = []
    lines = []
    for one in found:
        size, copy = short(one.nbytes), median(one.copy)
        row = {"Codec": one.codec, "Size": size}
        row["Encoded(%)"] = f"{100 * one.coded / one.nbytes:.3g}"
        row["Copy(GB/s)"] = f"{1e-9 * one.nbytes / copy:.4g}"
        for way, seconds in (("Encode", one.encode), ("Decode", one.decode)):
            share = 100 * copy / median(seconds)
            row[f"{way}(GB/s)"] = f"{1e-9 * one.nbytes / median(seconds):.4g}"
            row[f"{way}/copy(%)"] = f"{share:.1f}"
            row |= spread(way, seconds, options.percentiles, full=options.full)
            lines.append(fom(f"{way.lower()}_share_{one.codec}_{size}", share, "%"))
        rows.append(row)
    return [*table(rows), *lines]
