"""The pairs of an algorithm and its PyTorch peer in ``bench loop``, and their table."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from dsgd_bench.analysis.stats.medians import median, ratio_of_medians
from dsgd_bench.tools.bench.options import BenchmarkOptions
from dsgd_bench.tools.bench.output import fom, format_table, spread_columns

POWERSGD_RANK = 4
"""Rank of the approximation, on both sides."""

LOCAL_STEPS = 8
"""Steps between two averagings of Local SGD, on both sides."""

MAX_BUCKETS = 64
"""Largest number of buckets that is tried."""


@dataclass(frozen=True)
class ModelShape:
    """A stack of square linear layers, which may have biases and may sleep."""

    layers: int
    has_biases: bool = False
    sleeps: bool = False

    def bucket_counts(self) -> list[int]:
        """Return the numbers of buckets to try: 1, 2, 4, ..., at most one per layer."""
        return [1 << k for k in range(min(self.layers, MAX_BUCKETS).bit_length())]


MODELS = {
    "large": ModelShape(4),
    "small": ModelShape(128, has_biases=True),
    "sleeping": ModelShape(16, sleeps=True),
}
"""The models: few large tensors, many small ones, and an emulated accelerator."""


@dataclass(frozen=True)
class Pair:
    """An algorithm, and the PyTorch form that sends as much.

    Attributes
    ----------
    algorithm, settings
        The arguments of `DistributedOptimizer`.
    peer : str
        Name of PyTorch's form.
    period : int
        Steps in one sample, so that every sample contains the same communication.
    """

    algorithm: str
    peer: str
    settings: Mapping[str, Any] = field(default_factory=dict)
    period: int = 1


PAIRS = {
    "allreduce": Pair("allreduce", "ddp"),
    "fp16": Pair("allreduce", "ddp-fp16", {"communication_dtype": "float16"}),
    "powersgd": Pair("powersgd", "ddp-powersgd", {"r": POWERSGD_RANK}),
    "localsgd": Pair("localsgd", "post-local", {"every": LOCAL_STEPS}, LOCAL_STEPS),
}
"""The pairs, by their names on the command line."""


@dataclass(frozen=True)
class PairResult:
    """The measurements of one pair on one model.

    Attributes
    ----------
    search : dict
        Median seconds per step of each configuration of the peer, in a run of its own.
    seconds, peer_seconds : list of float
        Interleaved seconds per step of the algorithm, and of the peer at its best.
    difference : float
        Largest absolute difference between the two models' parameters at the end.
    """

    search: dict[str, float]
    seconds: list[float]
    peer_seconds: list[float]
    difference: float

    @property
    def throughput(self) -> float:
        """The algorithm's steps per second, relative to the peer's."""
        return median(self.peer_seconds) / median(self.seconds)


def format_search(name: str, result: PairResult) -> list[str]:
    """Return a comment line with the times of the peer's configurations, if any."""
    times = [f"{key} {1e3 * seconds:.4g}" for key, seconds in result.search.items()]
    return [f"# Search of {PAIRS[name].peer} (ms): {', '.join(times)}"] if times else []


def format_pairs(
    model: str, results: Mapping[str, PairResult], options: BenchmarkOptions
) -> list[str]:
    """Return the table of one model, and its figures of merit."""
    rows = []
    for name, result in results.items():
        ratio = ratio_of_medians(result.peer_seconds, result.seconds)
        row = {
            "Algorithm": name,
            "Step(ms)": f"{1e3 * median(result.seconds):.4g}",
            "Peer": PAIRS[name].peer,
            "Best": min(result.search, key=result.search.__getitem__, default="-"),
            "Peer(ms)": f"{1e3 * median(result.peer_seconds):.4g}",
            "Throughput": f"{result.throughput:.3f}",
            "CI": f"{ratio.low:.2f}-{ratio.high:.2f}" if ratio else "-",
            "Difference": f"{result.difference:.1e}",
        }
        for side, seconds in (("Step", result.seconds), ("Peer", result.peer_seconds)):
            row |= spread_columns(side, seconds, options.percentiles, full=options.full)
        rows.append(row)
    foms = [
        fom(f"loop_peers_{model}_{name}_throughput", result.throughput, "1")
        for name, result in results.items()
    ]
    return [*format_table(rows), *foms]
