"""The table of the sweep's searches, and the workload for which they ran.

``results/programs/sweep_searches.py`` writes the table.
"""

import csv
from functools import cache
from pathlib import Path

import msgspec
from msgspec import Struct

from dsgd_bench.config.sweep import Table
from dsgd_bench.spec.trial import ScheduleSpec

NAME = "sweep-settings"
"""The value of ``tune.reuse`` that selects the table."""

PATH = Path(__file__).with_name(f"{NAME}.csv")

PROBLEM: Table = {"kind": "mlp", "data": "digits", "hidden": [32], "batch": 4}
TARGET = {"loss": 0.1}
SCHEDULE = ScheduleSpec("wsd", warmup_fraction=0.1)

SETTINGS: dict[str, Table] = {"odsgd-colocated": {"warmup": 5}}
"""The algorithms' settings that differ from their defaults."""

MODEL_BYTES, SMALL_RATIO = 9640, 0.002
"""The size of the model, and its transfer ratio at 10 Gbit/s and 4 ms per gradient."""

SHARED_CORE_RANKS, LATE_RATIO = 8, 0.17
"""The default size often shares cores on MPI, which delays small messages. With this
ratio, a simulated broadcast on that size lasts a little longer than a gradient."""

FIRST_SEED = 2**62


class Search(Struct, frozen=True):
    """One row of the table.

    Attributes
    ----------
    transfer_ratio : float
        A message's transfer time over the time of one gradient; 0 if the algorithm
        computes the same models on any network.
    lr, momentum, budget : float
        The chosen settings. The rate is not scaled, and the budget is in epochs.
    epochs : float
        Median epochs to the target; infinite if most seeds missed it.
    spread : float
        Standard deviation of their logarithm between seeds; 0 if it is unknown.
    at_edge : bool
        Whether the rate is the outermost one that was tried.
    """

    kind: str
    ranks: int
    accumulation: int
    transfer_ratio: float
    lr: float
    momentum: float
    budget: float
    epochs: float
    spread: float
    at_edge: bool
    candidates: int
    diverged: int
    seeds: int
    runs: int
    gradients: int


@cache
def read_searches() -> tuple[Search, ...]:
    """Return the rows of the table."""
    rows = csv.DictReader(PATH.read_text(encoding="utf-8").splitlines())
    return tuple(msgspec.convert(row, Search, strict=False) for row in rows)
