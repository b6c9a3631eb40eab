"""How a benchmark is asked, in the manner of the OSU benchmarks; cheap to import."""

import argparse
from dataclasses import dataclass
from pathlib import Path

from dsgd_bench.bench import quantities
from dsgd_bench.host import environment
from dsgd_bench.spec.ranges import LARGEST_SEED, MOST_RANKS

KIB, MIB, GIB = 1024, 1024**2, 1024**3
LARGEST = 2**40
"""Bytes of anything that is measured."""

MOST_SAMPLES = 10**7
"""Times that something is timed at most: all are kept in memory."""

DAY = 86_400.0
"""Seconds."""

SHOWN = 40
"""Characters that a sentence shows of a wrong word."""


@dataclass(frozen=True)
class Options:
    """What every benchmark is asked; each has defaults of its own, and more beside.

    Attributes
    ----------
    ranks : int
        How many run it.
    iterations, warm_up : int
        Samples of each form that count, and that come before.
    percentiles : tuple of float
        Printed beside the median.
    full : bool
        Whether minimum, maximum and number of samples are printed.
    words : tuple of str
        The words it was made of.
    """

    ranks: int = 2
    iterations: int = 40
    warm_up: int = 4
    percentiles: tuple[float, ...] = ()
    full: bool = False
    words: tuple[str, ...] = ()


class Parser(argparse.ArgumentParser):
    """The flags that all benchmarks share.

    Parameters
    ----------
    name : str
        Name of the benchmark.
    iterations, warm_up : int
        Defaults of ``-i`` and ``-x``.
    """

    def __init__(self, name: str, *, iterations: int, warm_up: int) -> None:
        super().__init__(prog=f"dsgd-bench bench {name}")
        add_samples(self, iterations=iterations, warm_up=warm_up)

    def add_ranks(self, default: int, what: str = "ranks") -> None:
        """Add ``-n``, how many ranks run it."""
        self.add_argument(
            "-n",
            dest="ranks",
            type=ranks,
            metavar="N",
            default=default,
            help=f"{what} (default: {default})",
        )

    def add_sizes(self, default: tuple[int, ...]) -> None:
        """Add ``-m``, the sizes of what is measured, in bytes."""
        add_sizes(self, default)

    def add_json(self) -> None:
        """Add ``--json``, for all numbers and not only their medians."""
        self.add_argument(
            "--json", type=Path, metavar="FILE", help="write all numbers there too"
        )


def add_samples(
    parser: argparse.ArgumentParser, *, iterations: int, warm_up: int
) -> None:
    """Add ``-i``, ``-x``, ``-z`` and ``-f``: how often, and what is printed of it."""
    add = parser.add_argument
    add(
        "-i",
        dest="iterations",
        type=samples,
        metavar="N",
        default=iterations,
        help=f"samples that count (default: {iterations})",
    )
    add(
        "-x",
        dest="warm_up",
        type=warm_ups,
        metavar="N",
        default=warm_up,
        help=f"samples that come before them (default: {warm_up})",
    )
    add(
        "-z",
        dest="percentiles",
        type=percentiles,
        metavar="P,...",
        default=(),
        help="also print these percentiles, such as 99,90",
    )
    add(
        "-f",
        dest="full",
        action="store_true",
        help="also print minimum, maximum and number of samples",
    )


def add_sizes(
    parser: argparse.ArgumentParser,
    default: tuple[int, ...],
    what: str = "of the models",
) -> None:
    """Add ``-m``, the sizes of what is measured, in bytes."""
    parser.add_argument(
        "-m",
        "--size",
        dest="sizes",
        type=sizes,
        metavar="[MIN:]MAX",
        default=default,
        help=f"bytes {what}, with K, M or G; from MIN, doubling, to MAX",
    )


def whole(text: str, least: int, most: int) -> int:
    """Read a whole number with both ends.

    Raises
    ------
    argparse.ArgumentTypeError
        If it is none, with the ends.
    """
    try:
        value = int(text)
    except ValueError:  # of thousands of digits, too
        value = least - 1
    if not least <= value <= most:
        raise argparse.ArgumentTypeError(
            f"{text[:SHOWN]!r} is not a whole number from {least} to {most}"
        )
    return value


def count(text: str) -> int:
    """Read how many there are of something, at least one."""
    return whole(text, 1, 10**9)


def samples(text: str) -> int:
    """Read how often something is timed."""
    return whole(text, 1, MOST_SAMPLES)


def warm_ups(text: str) -> int:
    """Read how often something is done before it is timed."""
    return whole(text, 0, MOST_SAMPLES)


def ranks(text: str) -> int:
    """Read a number of ranks."""
    return whole(text, 1, MOST_RANKS)


def rank_counts(text: str) -> list[int]:
    """Read "128,1024" as numbers of ranks; "1,024" is not 1 and 24."""
    words = text.split(",")
    if any(len(word) == 3 and word.startswith("0") for word in words[1:]):
        raise argparse.ArgumentTypeError(
            f"{text[:SHOWN]!r} seems to have a thousands separator, but commas "
            "separate numbers of ranks: write 1024 for 1,024"
        )
    return [ranks(word) for word in words]


def rank(text: str) -> int:
    """Read the number of one rank."""
    return whole(text, 0, MOST_RANKS - 1)


def seed(text: str) -> int:
    """Read a seed."""
    return whole(text, 0, LARGEST_SEED)


def seconds(text: str) -> float:
    """Read seconds above zero, at most a day; the unit may be s, ms, us or ns."""
    value = quantities.parse_seconds(text)
    if not 0 < value <= DAY:
        raise argparse.ArgumentTypeError(
            f"{text[:SHOWN]!r} is not a number of seconds above 0 and up to {DAY:g}"
        )
    return value


def percentiles(text: str) -> tuple[float, ...]:
    """Read "99,90" as (99.0, 90.0)."""
    found = tuple(float(word) for word in text.split(","))
    if not all(0 <= value <= 100 for value in found):
        raise argparse.ArgumentTypeError(f"{text}: percentiles lie between 0 and 100")
    return found


def simulated_size(text: str) -> int:
    """Read "4M", "256KiB" or "1000" as bytes of something that is nowhere in memory."""
    found = quantities.parse_bytes(text)
    if found > LARGEST:
        raise argparse.ArgumentTypeError(f"{text} is more than {short(LARGEST)}")
    return found


def model_size(text: str) -> int:
    """Read the bytes of a simulated model, but not a number of parameters like "7B"."""
    quantities.reject_parameter_count(text)
    return simulated_size(text)


def size(text: str) -> int:
    """Read a size in bytes that must fit into the memory here."""
    found, there = simulated_size(text), environment.available_memory()
    if there is not None and found > there:
        raise argparse.ArgumentTypeError(
            f"{text} is more than the memory that is left here"
        )
    return found


def sizes(text: str) -> tuple[int, ...]:
    """Read "MAX" as one size, "MIN:MAX" as MIN, its doubles, and MAX."""
    words = text.split(":")
    if len(words) > 2:
        raise argparse.ArgumentTypeError(f"{text!r} is not [MIN:]MAX")
    first, last = size(words[0]), size(words[-1])
    if first > last:
        raise argparse.ArgumentTypeError(f"{text!r}: the first size is the larger one")
    found = []
    while first < last:
        found.append(first)
        first *= 2
    return (*found, last)


def short(nbytes: int) -> str:
    """Return "4MiB" for 4194304, and "1000" for what is no whole number of units."""
    for unit, factor in (("GiB", GIB), ("MiB", MIB), ("KiB", KIB)):
        if nbytes % factor == 0:
            return f"{nbytes // factor}{unit}"
    return str(nbytes)
