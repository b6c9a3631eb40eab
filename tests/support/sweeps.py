"""Long loops within one test, of which CI's sample runs only a part."""

import os
from collections.abc import Iterable
from typing import TypeVar

SAMPLE_VARIABLE = "DSGD_BENCH_TEST_SAMPLE"
"""Set by pytest's ``--sample`` and ``--one-per-function``, and inherited by ranks."""

STRIDE = 3

T = TypeVar("T")


def is_sample() -> bool:
    return bool(os.environ.get(SAMPLE_VARIABLE))


def sweep(cases: Iterable[T], first: int = 0) -> list[T]:
    """Return all cases, or in CI's sample every third one from the index `first`.

    Loops over the same cases should differ in `first`, so that together they omit none.
    """
    return list(cases)[first::STRIDE] if is_sample() else list(cases)
