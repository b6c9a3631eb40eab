"""The study that measures the sample factors that a prediction lacks."""

import math
from collections.abc import Sequence
from pathlib import Path

from dsgd_bench.config import to_toml
from dsgd_bench.config.sweep import Table
from dsgd_bench.report.warnings.short_runs import MIN_PERIODS
from dsgd_bench.spec.model_size import PRECISION_BYTES
from dsgd_bench.spec.trial import Study
from dsgd_bench.tools.recommender import condition_studies
from dsgd_bench.tools.recommender.prediction.cluster import SPEED_STEP
from dsgd_bench.tools.recommender.prediction.plan_study import write_study
from dsgd_bench.tools.recommender.prediction.prediction import Prediction
from dsgd_bench.tools.recommender.prediction.predictor import Forecast
from dsgd_bench.tools.tuning import study_file

STEPS, GLOBAL_BATCH = 1500, 32
"""The least steps of a measurement, and its sequences per step."""

DEFAULT_WORKLOAD: Table = {
    "problem": {"kind": "transformer", "length": 16, "heads": 2},
    "optimizer": {
        "kind": "adamw",
        "lr": 0.015,
        "beta2": 0.99,
        "clip": 1.0,
        "schedule": {"kind": "cosine", "warmup_fraction": 0.05},
    },
}

HEADER = """\
# Written by dsgd-bench recommend: the sample factors that could change its answer. The
# workers, gradient time, network and stragglers reproduce the regime of the real run.
"""

OWN_MODEL_NOTE = """\
# Put a model like yours into [problem] and [optimizer]. The built-in transformer is
# tiny, and PowerSGD cannot compress it as much as a large model. Its own text is
# too short for this budget: run `dsgd-bench data fetch foldoc`, and add
# file = "data/foldoc/foldoc.dict.dz" to [problem].
"""


def write_efficiency_study(
    forecast: Forecast,
    undecided: Sequence[Prediction],
    results: Path,
    workload: Study | None,
) -> Path:
    """Write the study with which ``efficiency`` measures some candidates.

    It trains the user's `workload`, or else the built-in transformer.
    """
    cluster, plan = forecast.cluster, undecided[0].plan
    layout = plan.layout
    rarest = max(each.state.regime.gradients_per_exchange for each in undecided)
    steps = max(STEPS, MIN_PERIODS * round(rarest))
    batch = {"batch": math.ceil(GLOBAL_BATCH / layout.workers)}
    own = DEFAULT_WORKLOAD | {"problem": DEFAULT_WORKLOAD["problem"] | batch}
    if workload is not None:
        kept = study_file.as_written(workload.tables)
        own = {name: kept[name] for name in DEFAULT_WORKLOAD if name in kept}
    network = cluster.network_between(layout)
    link, share = network.inter_node, network.rails / network.ranks_per_node
    inter_node = {"latency": link.latency, "bandwidth": link.bandwidth * share}
    seconds = plan.batch.tokens * cluster.length.seconds_per_token
    nbytes = cluster.model.trainable * PRECISION_BYTES[plan.method.precision]
    # All slow workers get the mean slowdown of the slowest.
    paces = cluster.paces(layout)
    slow = [worker for worker, pace in enumerate(paces) if pace > SPEED_STEP]
    stragglers: Table = {
        "kind": "constant",
        "ranks": slow or [0],
        "factor": float(paces.max()),
    }
    tables = {
        "study": {"ranks": layout.workers, "repeats": 4, "budget": {"steps": steps}},
        **own,
        "algorithm": [
            {"kind": each.kind, **each.plan.method.settings} for each in undecided
        ],
        "compute": condition_studies.COMPUTE | {"seconds": seconds},
        "slowdown": stragglers,
        "network": {"wire_bytes": nbytes, "inter_node": inter_node},
    }
    header = HEADER + OWN_MODEL_NOTE * (workload is None)
    text = f"{header}\n{to_toml.format_tables(tables)}"
    return write_study(results, "efficiency", text)
