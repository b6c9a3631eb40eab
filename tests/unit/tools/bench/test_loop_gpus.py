"""The predictions and verdicts of ``bench loop --case gpu``."""

import math
from dataclasses import replace

import pytest

from dsgd_bench.tools.bench import loop_gpus
from dsgd_bench.tools.bench.loop_gpus import GpuResult
from dsgd_bench.tools.bench.options import BenchmarkOptions
from dsgd_bench.tools.recommender.prediction.single_step import predict_step


@pytest.mark.parametrize("nodes", ["aaa", "ab", "aabb"])
def test_every_row_has_a_prediction(nodes):
    names = "plain", "ddp", *loop_gpus.VARIANTS
    results = dict.fromkeys(names[:2], GpuResult([0.02], 0, "-"))
    results |= dict.fromkeys(names[2:], GpuResult([0.02], 0, "-", 0.0))
    given = loop_gpus.describe_job(nodes, "nvlink-infiniband", 2**30)
    lines = loop_gpus.format_gpu_results(
        results, replace(given, gradient_time=0.02), predict_step, BenchmarkOptions()
    )
    rows = map(str.split, lines[2 : len(names) + 1])
    predicted = {row[0]: float(row[2]) for row in rows}
    assert 20 < predicted["ddp"] == predicted["overlap"] < predicted["allreduce"]
    assert predicted["diloco"] < predicted["allreduce"] < predicted["sgp"]  # staged


def test_tolerances_depend_on_the_variant_and_reject_nan():
    differences = {"allreduce": 1e-4, "adpsgd": 1e-4, "sgp": math.nan, "ddp": None}
    results = {name: GpuResult([1], 0, "-", x) for name, x in differences.items()}
    assert loop_gpus.find_wrong(results) == ["allreduce", "sgp"]
