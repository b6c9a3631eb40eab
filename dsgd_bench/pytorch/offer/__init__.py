"""`Workload.offer`, which saves the workload of a running script for a study."""

from typing import Any, NamedTuple

OFFER_VARIABLE = "DSGD_BENCH_OFFER"


class TrainerJob(NamedTuple):
    """The model of a workload whose trainer `Workload.offer` has yet to read."""

    trainer: Any
    changes: dict[str, Any]
