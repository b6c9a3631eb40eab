"""The warning about links that carried more bytes than an algorithm recorded."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from statistics import median

from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.host.provenance_lookup import find_value

MAX_NIC_RATIO = 1.3
"""Most bytes on the links per recorded byte that headers and control words explain."""

MIN_MODEL_BYTES = 2**18
"""Size below which a model's transfers do not stand out from the polling of locks."""

RMA_PATTERNS = ("pairs", "put")
"""Traffic patterns of the algorithms that exchange their models through windows."""


def check_excess_traffic(runs: Sequence[RunMetrics]) -> Iterator[str]:
    """Warn if the links carried far more bytes than an algorithm sent."""
    ratios = defaultdict(list)
    for run in runs:
        if run.traffic.nic_ratio and run.traffic.model_bytes >= MIN_MODEL_BYTES:
            ratios[_explain_excess(run), run.trial.algorithm].append(
                run.traffic.nic_ratio
            )
    affected = defaultdict(list)
    for (explanation, algorithm), values in ratios.items():
        if (ratio := median(values)) > MAX_NIC_RATIO:
            affected[explanation].append(f"{algorithm} ({ratio:.1f} times)")
    for explanation, algorithms in affected.items():
        yield (
            "The links carried more than the recorded bytes of"
            f" {', '.join(algorithms)}, which can change the ranking: {explanation}."
        )


def _explain_excess(run: RunMetrics) -> str:
    """Return the cause and the remedy, should this run's links have carried more."""
    facts, library = run.trial.facts, str(run.provenance.get("mpi_library"))
    if (
        facts is not None
        and facts.traffic in RMA_PATTERNS
        and library.startswith("Open MPI")
        and find_value(run.provenance, "OMPI_MCA_osc") != "ucx"
    ):
        return (
            "Open MPI's osc/rdma inflates every get over TCP, so use osc/ucx or MPICH"
        )
    return "check the MPI library's tuning, and other traffic on these nodes"
