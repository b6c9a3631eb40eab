"""Command-line options of ``bench problems``."""

import argparse
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from dsgd_bench.arrays.blas import PRECISIONS
from dsgd_bench.bench.cases import NETWORKS, SAMPLES
from dsgd_bench.bench.flags import BenchmarkOptions, BenchmarkParser, parse_count

DESCRIPTION = """\
Time the gradients of the built-in neural networks, compared with the roofline
and with PyTorch."""


@dataclass(frozen=True)
class ProblemOptions(BenchmarkOptions):
    """Options of ``dsgd-bench bench problems``.

    Attributes
    ----------
    names : tuple of str
        Names of the networks, from `NETWORKS`.
    device : str
        ``"cpu"`` or ``"cuda"``.
    batches : tuple of int
        Batch sizes; empty for each network's default.
    dtype, precision : str
        Element type, and the precision of float32 products on a GPU.
    threads : int
        Number of BLAS threads, for both the built-in problems and PyTorch.
    torch, compiled : bool
        Whether to compare with PyTorch, and also with `torch.compile`.
    json : Path or None
        Output file for all samples.
    ranks, iterations, warm_up, percentiles, full, words
        See `flags.BenchmarkOptions`.
    """

    names: tuple[str, ...] = tuple(NETWORKS)
    device: str = "cpu"
    batches: tuple[int, ...] = ()
    dtype: str = "float32"
    precision: str = "float32"
    threads: int = 1
    torch: bool = True
    compiled: bool = True
    iterations: int = 20
    warm_up: int = 2
    json: Path | None = None
    ranks: int = 1

    @classmethod
    def from_argv(cls, argv: Sequence[str]) -> Self:
        """Parse the command-line arguments, exiting if they are invalid."""
        parser = BenchmarkParser(
            "problems",
            DESCRIPTION,
            example="--problem resnet20 --batch 32,128 --threads 4",
            iterations=cls.iterations,
            warm_up=cls.warm_up,
        )
        cls._add_workload(parser)
        add = parser.add_argument
        add(
            "--threads",
            type=parse_count,
            metavar="N",
            default=cls.threads,
            help="number of BLAS and PyTorch threads (default: %(default)s)",
        )
        add(
            "--no-torch",
            dest="torch",
            action="store_false",
            help="skip the comparison with PyTorch",
        )
        add(
            "--no-compile",
            dest="compiled",
            action="store_false",
            help="skip the comparison with torch.compile",
        )
        parser.add_json()
        return cls(**vars(parser.parse_args(argv)), argv=tuple(argv))

    @classmethod
    def _add_workload(cls, parser: BenchmarkParser) -> None:
        """Add the options that select the device, networks and number formats."""
        add = parser.add_argument
        add(
            "--device",
            choices=("cpu", "cuda"),
            default=cls.device,
            help="device to compute on (default: %(default)s)",
        )
        add(
            "--problem",
            dest="names",
            type=_parse_networks,
            metavar="NAME,...",
            default=cls.names,
            help=f"networks to time: {', '.join(NETWORKS)} (default: all)",
        )
        add(
            "--batch",
            dest="batches",
            type=_parse_batch_sizes,
            metavar="N,...",
            default=(),
            help="batch sizes in samples (default: one size per network)",
        )
        add(
            "--dtype",
            choices=("float32", "float64"),
            default=cls.dtype,
            help="element type (default: %(default)s)",
        )
        add(
            "--precision",
            choices=PRECISIONS,
            default=cls.precision,
            help="precision of float32 matrix products on a GPU (default: %(default)s)",
        )


def _parse_networks(text: str) -> tuple[str, ...]:
    """Parse a list of names from `NETWORKS`, such as "mlp,resnet20"."""
    names = tuple(text.split(","))
    for name in names:
        if name not in NETWORKS:
            raise argparse.ArgumentTypeError(
                f"unknown network {name!r}; choose from {', '.join(NETWORKS)}"
            )
    return names


def _parse_batch_sizes(text: str) -> tuple[int, ...]:
    """Parse a list of batch sizes, such as "32,128"."""
    sizes = tuple(parse_count(item) for item in text.split(","))
    if max(sizes) > SAMPLES:
        raise argparse.ArgumentTypeError(
            f"{text}: a batch can have at most {SAMPLES} samples"
        )
    return sizes
