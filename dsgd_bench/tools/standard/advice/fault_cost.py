"""The cost of a cluster's faults: its hours as it is, remedied and repaired."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from dsgd_bench.algorithms import BASELINE
from dsgd_bench.tools.standard.advice.assumptions import Assumptions
from dsgd_bench.tools.standard.advice.cluster import Cluster
from dsgd_bench.tools.standard.advice.deployment import AS_MEASURED, Remedy
from dsgd_bench.tools.standard.advice.grid import GridEntry
from dsgd_bench.tools.standard.advice.options import Option, assess_rows
from dsgd_bench.tools.standard.advice.ranking import Standing, choose_advised
from dsgd_bench.tools.standard.advice.remedies import repair_hosts, replace_hosts


class FaultCost(NamedTuple):
    """The best choices in one situation, on a cluster that has faults.

    Attributes
    ----------
    as_it_is : tuple of GridEntry
        All-reduce and the best algorithm, without any remedy.
    repaired : GridEntry or None
        The best algorithm on healthy hosts in one rack; None if that changes no speed.
    remedies : mapping
        The best algorithm with each remedy that applies, even if that does not pay.
        Replacing hosts needs spare nodes, so it does not compete in the ranking.
    """

    as_it_is: tuple[GridEntry, ...]
    repaired: GridEntry | None
    remedies: Mapping[Remedy, GridEntry]


def assess_faults(
    options: Sequence[Option],
    cluster: Cluster,
    standing: Standing,
    assumptions: Assumptions,
    straggler_costs: Mapping[str, float],
) -> FaultCost:
    """Return the cost of the faults, given all options of a situation."""

    def choose(some: Sequence[Option]) -> GridEntry:
        return choose_advised(
            [*assess_rows(some, assumptions).values()], straggler_costs
        )

    forms = [option for option in options if option.deployment == AS_MEASURED]
    rows = assess_rows(forms, assumptions)
    named = dict.fromkeys([BASELINE, choose(forms).row])
    as_it_is = tuple(rows[row] for row in named if row in rows)

    remedies = {}
    offered = [*replace_hosts(forms, cluster), *options]
    for remedy in Remedy:
        applied = [option for option in offered if option.deployment.remedy is remedy]
        if applied:
            remedies[remedy] = choose(applied)
    if standing.leaders and (advised := standing.leaders[0].deployment.remedy):
        remedies[advised] = standing.leaders[0]

    repaired = [*repair_hosts(forms, cluster)]
    return FaultCost(as_it_is, choose(repaired) if repaired else None, remedies)
