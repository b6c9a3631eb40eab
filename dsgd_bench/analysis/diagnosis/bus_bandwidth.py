"""All-reduce's bus bandwidth, and the detection of MPI on a slower network than NCCL.

The bus bandwidth of an all-reduce of S bits in t seconds is 2 (n - 1) / n * S / t. With
several nodes, n counts the nodes, because a node's ranks share its link. The time is
that of a blocking all-reduce outside the steps, since overlap hides it in them.
"""

from collections import defaultdict
from collections.abc import Sequence
from statistics import median
from typing import NamedTuple

from dsgd_bench.analysis.diagnosis import rings
from dsgd_bench.analysis.metrics.gpu_path import NCCL
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.spec.benchmark import ALL_REDUCE_KEY

MAX_NCCL_RATIO = 1.5
"""NCCL's bus bandwidth, relative to MPI's link rate, above which MPI is handicapped."""


class LibraryRates(NamedTuple):
    """The bit/s per node that MPI and NCCL reach between the same hosts."""

    mpi: float
    nccl: float


def measure_bus_bandwidth(
    runs: Sequence[RunMetrics], *, counts_ranks: bool = False
) -> float:
    """Return the median bit/s of the runs that timed an all-reduce; 0 without any.

    With `counts_ranks`, n always counts the ranks, as in nccl-tests.
    """
    rates = []
    for run in runs:
        seconds = run.provenance.get(ALL_REDUCE_KEY, run.target.all_reduce)
        if isinstance(seconds, float) and seconds > 0:
            by_nodes = run.trial.nodes > 1 and not counts_ranks
            members = run.trial.nodes if by_nodes else run.trial.ranks
            bits = 8 * run.traffic.model_bytes
            rates.append(2 * (members - 1) / members * (bits / seconds))
    return median(rates or [0.0])


def find_slow_mpi(runs: Sequence[RunMetrics]) -> LibraryRates | None:
    """Return the rates of the job in which MPI lags NCCL most, if it does by far."""
    jobs = defaultdict(list)
    for run in runs:
        jobs[rings.read_hosts(run)].append(run)
    slow = []
    for hosts, own in jobs.items():
        with_nccl = [run for run in own if run.origin.gpu_collectives.library == NCCL]
        if not (nccl := measure_bus_bandwidth(with_nccl)):
            continue
        series = [rings.combine_ranks(rings.read_rates(run), hosts) for run in own]
        mpi = max(rings.find_healthy_rate(ring.values()) for ring in series)
        if 0 < MAX_NCCL_RATIO * mpi < nccl:
            slow.append(LibraryRates(mpi, nccl))
    return min(slow, key=lambda rates: rates.mpi / rates.nccl, default=None)
