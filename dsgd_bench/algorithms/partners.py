"""The AD-PSGD setting `partner`: a random neighbor, or a schedule of matchings."""

from contextlib import AbstractContextManager, nullcontext
from typing import Literal

from dsgd_bench.algorithms.base import NeighborSampler, Worker
from dsgd_bench.exchanges.pairwise.matching_schedule import MatchingSchedule
from dsgd_bench.graphs.matchings import partners_by_round

PartnerChoice = Literal["uniform", "matching"]


def choose_partners(
    worker: Worker, graph: str, partner: PartnerChoice
) -> AbstractContextManager[NeighborSampler | MatchingSchedule]:
    """Open the source of this worker's partners; collective."""
    if partner == "uniform":
        return nullcontext(worker.neighbors(graph))
    partners = partners_by_round(worker.graph(graph), worker.rank)
    return MatchingSchedule(worker.fabric, partners, worker.state)
