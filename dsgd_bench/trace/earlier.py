"""Traces of earlier schemas, seen as ones of today's.

What was measured is never changed: variables have today's names, those that a schema
did not have yet are NaN, and what `staleness` means is what it means today.

    1  `staleness` was what `changes` is now; no servers, no push-sum, no places
    2  the same without norms, places, drained bytes and interruptions
    3  "moving", "mixing", "copying", "hidden", "replica_distance"
    4  no `loss_error`: every loss was of all training samples
    5  no `dropped`: every gradient was applied
    6  no `energy`
    7  `exchanges` was a matrix, of every rank with every other
    8  snapshots were not causal, `moment_time` was the median of their times, and time
       to target was the first evaluation point at the target, with a free average

Up to schema 3 the optimizer's update was booked as `mixing` by AD-PSGD, servers and
push-sum, and left in `other` by all the rest; from schema 4 on it is `update` always.
"""

from collections.abc import Iterable, Mapping

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.trace import staleness
from dsgd_bench.trace.variables import FORMER, SCHEMA, STEP, VARIABLES, Variable

READABLE = range(1, SCHEMA + 1)
"""Schemas that are read."""

CAUSAL = 9
"""The schema from which on snapshots are causal and time to target is stored."""

SINCE: dict[str, int] = {
    **dict.fromkeys(("age", "changes", "included", "delivered", "weight"), 2),
    "serves": 2,
    "norm_of_mean": 3,
    **dict.fromkeys(("node", "node_rank", "node_ranks", "shares_core"), 3),
    **dict.fromkeys(("drain_bytes_out", "drain_bytes_in"), 3),
    # the first traces of schema 3 lack these
    **dict.fromkeys(("link_bytes_out", "link_bytes_in"), 4),
    "loss_error": 5,
    "dropped": 6,
    "energy": 7,
    **dict.fromkeys(("copy_steps", "final_all_reduce"), CAUSAL),
}
"""The schema from which on every trace has a variable; 1 where nothing stands here."""

ZERO = ("serves", "loss_error", "dropped")
"""Variables that are 0 in traces of a schema without them; all others are unknown."""

LISTED = 8
"""The schema from which on pairs of ranks are listed."""

MATRIX = ("rank", "partner")
"""Dimensions of `exchanges` before that."""

Arrays = dict[str, NDArray[np.float64]]


def named(names: Iterable[str], schema: int) -> dict[str, str]:
    """Return the names that variables have today, and those that they have in a file.

    Parameters
    ----------
    names : iterable of str
        What the file holds.
    schema : int
        One of `READABLE`.
    """
    former = dict(FORMER) if schema < SCHEMA else {}
    if schema == 1:
        former["staleness"] = "changes"
    today = {former.get(name, name): name for name in names}
    return {name: old for name, old in today.items() if name in VARIABLES}


def variables(schema: int) -> Mapping[str, Variable]:
    """Return the variables of a schema by the names of today."""
    if schema >= LISTED:
        return VARIABLES
    _, unit, meaning = VARIABLES["exchanges"]
    return VARIABLES | {"exchanges": (MATRIX, unit, meaning)}


def family(kind: str) -> str:
    """Return what staleness is for an algorithm, where a trace does not say it.

    Traces of schema 1 are of AllReduce-SGD and of AD-PSGD in its forms.
    """
    return ALGORITHMS[kind].staleness if kind in ALGORITHMS else "none"


def complete(arrays: Arrays, schema: int, ranks: int, kind: str) -> None:
    """Add to `arrays` what traces of their schema do not have yet.

    Parameters
    ----------
    arrays : dict of str to array
        Variables by the names of today; those that are added are NaN, but for
        those of `ZERO`, and ``staleness`` of schema 1, which follows from times.
    schema : int
        One of `READABLE`.
    ranks : int
        Of the trial.
    kind : str
        The algorithm, by its name.

    Raises
    ------
    ValueError
        If a variable is missing that every schema has.
    """
    if schema == SCHEMA:
        return
    for name in ("start", "duration", "samples", "moment_time"):
        if name not in arrays:
            raise ValueError(f"it lacks the variable {name}")
    sizes = {
        "rank": ranks,
        "step": arrays["duration"].shape[1],
        "moment": len(arrays["moment_time"]),
    }
    for name, since in SINCE.items():
        if since > schema and name not in arrays:
            shape = [sizes[dimension] for dimension in VARIABLES[name][0]]
            arrays[name] = np.full(shape, 0.0 if name in ZERO else np.nan)
            if VARIABLES[name][0] == STEP:  # after a rank's last step there is nothing
                arrays[name][np.isnan(arrays["duration"])] = np.nan
    if schema < LISTED and "exchanges" in arrays:
        matrix = arrays["exchanges"]
        pairs = np.nonzero(matrix)
        arrays["pair_rank"], arrays["pair_partner"] = np.array(pairs, np.float64)
        arrays["exchanges"] = matrix[pairs]
    if schema == 1:
        arrays["staleness"] = staleness.staleness(family(kind), arrays)
