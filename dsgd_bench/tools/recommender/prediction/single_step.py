"""The step time of one algorithm with a worker per GPU, for ``bench loop``."""

from collections.abc import Mapping
from typing import Any

from dsgd_bench.algorithms import OVERLAPPED_BASELINE
from dsgd_bench.spec.model_size import TOKENS_PER_GPU
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.prediction.candidates import AlgorithmChoice
from dsgd_bench.tools.recommender.prediction.cluster import Cluster
from dsgd_bench.tools.recommender.prediction.layout import WorkerLayout
from dsgd_bench.tools.recommender.prediction.plan import Plan, PlanMethod
from dsgd_bench.tools.recommender.prediction.run_length import RankBatch
from dsgd_bench.tools.recommender.prediction.step_time import Timer


def predict_step(
    conditions: Conditions, kind: str, settings: Mapping[str, Any]
) -> float:
    """Return the seconds of a step of one gradient; `conditions` set no batch."""
    cluster, layout = Cluster(conditions), WorkerLayout(conditions.ranks)
    overlaps = kind == OVERLAPPED_BASELINE
    method = PlanMethod(
        AlgorithmChoice(kind, settings), layout, cluster.model, overlaps
    )
    return (
        Timer()
        .time(cluster, Plan(method, RankBatch(TOKENS_PER_GPU, 1, 1)))
        .step_seconds
    )
