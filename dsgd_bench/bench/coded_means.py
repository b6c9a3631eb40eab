"""Timing of compressed versus uncompressed all-reduce, for ``bench codecs``."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

import numpy as np

from dsgd_bench.analysis.stats.medians import median, ratio_of_medians
from dsgd_bench.arrays import rng
from dsgd_bench.bench.exchange import Form, in_turns
from dsgd_bench.bench.flags import Options, short
from dsgd_bench.bench.output import Row, fom, spread, table
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.codecs import CODECS, CodecName
from dsgd_bench.exchanges.compressed_allreduce import CompressedAllReduce

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

PLAIN, CODED = "plain", "coded"


@dataclass(frozen=True)
class Found:
    """All-reduce times on the slowest rank, with one codec and without compression.

    Attributes
    ----------
    codec : str
        Name of the codec.
    nbytes : int
        Size of the vector in bytes.
    plain, coded : list of float
        Seconds per iteration, uncompressed and compressed; the two were interleaved.
    """

    codec: str
    nbytes: int
    plain: list[float]
    coded: list[float]


def measure(
    fabric: "MpiFabric", nbytes: int, share: float, options: Options
) -> Iterator[Found]:
    """Time each codec interleaved with the uncompressed all-reduce. Collective.

    Parameters
    ----------
    fabric : MpiFabric
        This rank's fabric.
    nbytes : int
        Size of the float32 vector in bytes.
    share : float
        Fraction of elements that sparsifying codecs send.
    options : Options
        Numbers of timed and warm-up iterations.
    """
    x = rng.generator(0, "bench", fabric.rank).random(max(1, nbytes // 4), np.float32)
    codec: CodecName
    for codec in CODECS:
        vector = x.copy()  # a previous codec may have made its vector sparse
        mean = CompressedAllReduce(
            fabric, vector, codec, share, feedback=True, state=CheckpointState()
        )
        forms: dict[str, Form] = {
            PLAIN: partial(fabric.average, x),
            CODED: partial(mean.average, vector),
        }
        times = in_turns(fabric, forms, options)
        yield Found(codec, nbytes, times[PLAIN], times[CODED])


def report(found: Sequence[Found], options: Options) -> list[str]:
    """Return the table and the figures of merit, as lines."""
    rows: list[Row] = []
    lines = []
    for one in found:
        faster = median(one.plain) / median(one.coded)
        ratio = ratio_of_medians(one.plain, one.coded)
        row = {
            "Codec": one.codec,
            "Size": short(one.nbytes),
            "Uncompressed(ms)": f"{1e3 * median(one.plain):.4g}",
            "Compressed(ms)": f"{1e3 * median(one.coded):.4g}",
            "Speedup": f"{faster:.3f}",
            "CI": f"{ratio.low:.2f}-{ratio.high:.2f}" if ratio else "-",
        }
        row |= spread("Compressed", one.coded, options.percentiles, full=options.full)
        rows.append(row)
        name = f"mean_times_faster_{one.codec}_{short(one.nbytes)}"
        lines.append(fom(name, faster, "1"))
    return [*table(rows), *lines]
