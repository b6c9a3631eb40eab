"""OSU-style command-line options of the benchmarks and the probe; cheap to import."""

import argparse
from dataclasses import dataclass
from pathlib import Path

from dsgd_bench.host import environment
from dsgd_bench.spec.argument_types import (
    format_exact_size,
    parse_float,
    parse_integer,
    parse_rank_count,
    parse_size,
)

MAX_SAMPLES = 10**7
"""Upper limit for the number of timing samples, all of which are kept in memory."""


@dataclass(frozen=True)
class BenchmarkOptions:
    """Options common to all benchmarks; subclasses add options and change defaults.

    Attributes
    ----------
    iterations, warm_up : int
        Numbers of timed and warm-up iterations of each variant.
    percentiles : tuple of float
        Percentiles to print in addition to the median.
    full : bool
        Whether to print the minimum, maximum and number of samples.
    argv : tuple of str
        The command-line arguments from which the options were parsed.
    """

    ranks: int = 2
    iterations: int = 40
    warm_up: int = 4
    percentiles: tuple[float, ...] = ()
    full: bool = False
    argv: tuple[str, ...] = ()

    @classmethod
    def _make_parser(
        cls, name: str, description: str, *, example: str
    ) -> "BenchmarkParser":
        """Return a parser whose default iteration counts are those of this class."""
        return BenchmarkParser(
            name,
            description,
            example=example,
            iterations=cls.iterations,
            warm_up=cls.warm_up,
        )


class BenchmarkParser(argparse.ArgumentParser):
    """Argument parser with the options that all benchmarks share."""

    def __init__(
        self,
        name: str,
        description: str,
        *,
        example: str,
        iterations: int,
        warm_up: int,
    ) -> None:
        command = f"dsgd-bench bench {name}"
        super().__init__(
            prog=command,
            description=description,
            epilog=f"example:\n  {command} {example}",
            formatter_class=argparse.RawDescriptionHelpFormatter,
        )
        add_sampling_options(self, iterations=iterations, warm_up=warm_up)

    def add_ranks(self, default: int, description: str = "number of ranks") -> None:
        """Add ``-n``, the number of ranks."""
        self.add_argument(
            "-n",
            dest="ranks",
            type=parse_rank_count,
            metavar="N",
            default=default,
            help=f"{description} (default: {default})",
        )

    def add_sizes(self, default: tuple[int, ...]) -> None:
        """Add ``-m``, the message or model sizes in bytes."""
        add_size_option(self, default)

    def add_no_torch(self) -> None:
        """Add ``--no-torch``, which sets the option ``torch`` to False."""
        self.add_argument(
            "--no-torch",
            dest="torch",
            action="store_false",
            help="skip the comparison with PyTorch",
        )

    def add_json(self) -> None:
        """Add ``--json``, which writes all samples rather than only the medians."""
        self.add_argument(
            "--json",
            type=Path,
            metavar="FILE",
            help="also write all samples to FILE as JSON (default: no file)",
        )


def add_sampling_options(
    parser: argparse.ArgumentParser, *, iterations: int, warm_up: int
) -> None:
    """Add ``-i`` and ``-x`` (iterations), and ``-z`` and ``-f`` (extra statistics)."""
    add = parser.add_argument
    add(
        "-i",
        dest="iterations",
        type=parse_iterations,
        metavar="N",
        default=iterations,
        help=f"number of timed iterations (default: {iterations})",
    )
    add(
        "-x",
        dest="warm_up",
        type=parse_warm_up,
        metavar="N",
        default=warm_up,
        help=f"number of warm-up iterations (default: {warm_up})",
    )
    add(
        "-z",
        dest="percentiles",
        type=parse_percentiles,
        metavar="P,...",
        default=(),
        help="also print these percentiles, such as 99,90 (default: none)",
    )
    add(
        "-f",
        dest="full",
        action="store_true",
        help="also print the minimum, maximum and number of samples",
    )


def add_size_option(
    parser: argparse.ArgumentParser,
    default: tuple[int, ...],
    description: str = "model size",
) -> None:
    """Add ``-m``, the message or model sizes in bytes."""
    parser.add_argument(
        "-m",
        "--size",
        dest="sizes",
        type=parse_size_range,
        metavar="[MIN:]MAX",
        default=default,
        help=f"{description} in bytes; K, M and G are powers of 1024, and MIN:MAX "
        f"doubles the size from MIN to MAX (default: {_format_sizes(default)})",
    )


def _format_sizes(values: tuple[int, ...]) -> str:
    """Format sizes as MIN:MAX if they are a doubling series, or else as a list."""
    if len(values) > 2 and values == tuple(values[0] << i for i in range(len(values))):
        return f"{format_exact_size(values[0])}:{format_exact_size(values[-1])}"
    return ", ".join(map(format_exact_size, values))


def parse_iterations(text: str) -> int:
    """Parse a number of timed iterations."""
    return parse_integer(text, 1, MAX_SAMPLES)


def parse_warm_up(text: str) -> int:
    """Parse a number of warm-up iterations."""
    return parse_integer(text, 0, MAX_SAMPLES)


def parse_percentiles(text: str) -> tuple[float, ...]:
    """Parse "99,90" into (99.0, 90.0)."""
    return tuple(parse_float(item, minimum=0, maximum=100) for item in text.split(","))


def parse_allocatable_size(text: str) -> int:
    """Parse a size in bytes that must fit in the available memory."""
    nbytes, available = parse_size(text), environment.available_memory()
    if available is not None and nbytes > available:
        raise argparse.ArgumentTypeError(f"{text} exceeds the available memory")
    return nbytes


def parse_size_range(text: str) -> tuple[int, ...]:
    """Parse "MAX" into one size, or "MIN:MAX" into MIN, 2 MIN, 4 MIN, ..., MAX."""
    items = text.split(":")
    if len(items) > 2:
        raise argparse.ArgumentTypeError(f"{text!r} is not [MIN:]MAX")
    first, last = parse_allocatable_size(items[0]), parse_allocatable_size(items[-1])
    if first > last:
        raise argparse.ArgumentTypeError(f"{text!r}: MIN is larger than MAX")
    series = []
    while first < last:
        series.append(first)
        first *= 2
    return (*series, last)
