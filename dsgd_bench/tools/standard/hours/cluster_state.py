"""The speeds of a cluster's ranks and links, and the cost of a step at other speeds.

A worker has the pace of its slowest rank, and a synchronous step waits for the slowest
worker, so accumulation hides no slow host. If a fault begins or ends during a job, all
algorithms are compared on the cluster as it was at the end.
"""

from collections.abc import Sequence
from statistics import fmean
from typing import NamedTuple, Self

from dsgd_bench.analysis.diagnosis.findings import Diagnosis, Fault, Finding
from dsgd_bench.analysis.step_model import StepModel

MIN_SCATTER = 1.03
"""Pace of the slowest healthy rank below which all healthy ranks count as equal."""

EVEN_AVERAGINGS, ODD_AVERAGINGS = 1.1, 1.5
"""Shared averagings that a step must hide, in simulations with an even and an odd
number of workers. Among the latter, one worker always has a second partner."""


class ClusterState(NamedTuple):
    """The speeds of a job's ranks while certain faults are present.

    Attributes
    ----------
    paces, links, latencies : tuple of float
        Each rank's time for a gradient, a transfer and a round trip, relative to a
        healthy rank's. An empty tuple stands for equal ranks.
    rate : float
        Bit/s of a node with a healthy link, in a ring; 0 if unknown.
    """

    paces: tuple[float, ...] = ()
    links: tuple[float, ...] = ()
    latencies: tuple[float, ...] = ()
    rate: float = 0.0

    def apply(self, model: StepModel) -> StepModel:
        """Return a model with these paces, and with pairs that meet at random."""
        model = model._replace(paces=self.paces, fast_transfer=1.0, slow_share=1.0)
        if model.traffic != "pairs" or len(set(self.links)) < 2:
            return model
        fastest = min(self.links)
        healthy = self.links.count(fastest) / len(self.links)
        return model._replace(
            fast_transfer=fastest / _worst(self.links), slow_share=1 - healthy**2
        )

    def select(self, ranks: Sequence[int]) -> Self:
        """Return the state of a job that has only these ranks."""

        def pick(factors: tuple[float, ...]) -> tuple[float, ...]:
            return _unless_even([factors[rank] for rank in ranks]) if factors else ()

        return self._replace(
            paces=pick(self.paces),
            links=pick(self.links),
            latencies=pick(self.latencies),
        )

    def time_traffic(self, model: StepModel) -> float:
        """Return the seconds of a step's traffic on the slowest link; 0 if unknown."""
        bits = model.node_bits
        if model.traffic == "pairs" and model.overlaps:
            bits *= ODD_AVERAGINGS if model.workers % 2 else EVEN_AVERAGINGS
        return bits * _worst(self.links) / self.rate if self.rate else 0.0


EVEN = ClusterState()


def find_state(diagnosis: Diagnosis, findings: Sequence[Finding]) -> ClusterState:
    """Return the speeds of a diagnosed job while only the given faults are present."""
    count = len(diagnosis.hosts)
    paces = _list_healthy_paces(diagnosis)
    links, latencies = [1.0] * count, [1.0] * count
    for finding in findings:
        if finding.fault is Fault.SLOW_RANK:
            for rank in finding.ranks:
                own = diagnosis.paces[rank] if diagnosis.paces else 1.0
                paces[rank] = own if own > 1.0 else finding.factor
        elif finding.fault in (Fault.SLOW_LINK, Fault.HIGH_LATENCY):
            factors = links if finding.fault is Fault.SLOW_LINK else latencies
            for rank in finding.ranks or range(count):
                factors[rank] = max(factors[rank], finding.factor)
    # Behind a thin uplink, or beside other NICs, a slow link delays the ring less.
    if 0.0 < diagnosis.ring_rate < diagnosis.healthy_rate:
        limit = diagnosis.healthy_rate / diagnosis.ring_rate
        links = [min(factor, limit) for factor in links]
    return ClusterState(
        _unless_even(paces),
        _unless_even(links),
        _unless_even(latencies),
        diagnosis.healthy_rate,
    )


def move_model(model: StepModel, old: ClusterState, new: ClusterState) -> StepModel:
    """Return the costs of a step at `new` speeds, given those at the `old` ones.

    The transfer follows the slowest link, but gets no faster than the new links allow.
    """
    scale = _worst(new.links) / _worst(old.links)
    if old.rate and new.rate:
        scale *= old.rate / new.rate
    transfer = model.whole_transfer
    most = transfer
    if model.traffic == "pairs":  # other workers may pair up less well
        most = ODD_AVERAGINGS * max(transfer, model.gradient)
    least = min(new.time_traffic(model), most)
    if least and _worst(new.latencies) < _worst(old.latencies):
        scale *= _worst(new.latencies) / _worst(old.latencies)
    moved = new.apply(model)
    return moved.with_whole_transfer(max(scale * transfer, least))


def _list_healthy_paces(diagnosis: Diagnosis) -> list[float]:
    """Return the scatter among the ranks without a finding, and 1 for the others."""
    slow: set[int] = set()
    for finding in diagnosis.findings:
        if finding.fault is Fault.SLOW_RANK:
            slow.update(finding.ranks)
    healthy = {
        rank: seconds
        for rank, seconds in enumerate(diagnosis.sample_seconds)
        if seconds and rank not in slow
    }
    usual = fmean(healthy.values()) if healthy else 1.0
    paces = [healthy.get(rank, usual) / usual for rank in range(len(diagnosis.hosts))]
    return paces if _worst(paces) >= MIN_SCATTER else [1.0] * len(paces)


def _worst(factors: Sequence[float]) -> float:
    return max(factors, default=1.0)


def _unless_even(factors: Sequence[float]) -> tuple[float, ...]:
    return () if all(factor == 1.0 for factor in factors) else tuple(factors)
