"""Each row's path between GPUs and its staging, in the answer and the summary."""

import csv
import io
from dataclasses import replace

import pytest

from dsgd_bench.analysis.metrics.gpu_path import find_gpu_path
from dsgd_bench.analysis.metrics.run_environment import RunEnvironment
from dsgd_bench.report import read_report
from dsgd_bench.report.report import render_text_files
from dsgd_bench.spec.network import PCIE_STAGING
from tests.support.gpu.gpu_nodes import gpu_runs
from tests.support.runs.marked_runs import (
    MODEL_BYTES,
    marked_runs,
    report_of,
    typical_runs,
)
from tests.support.studies.standard_runs import simulate_standard


@pytest.mark.parametrize(
    ("algorithm", "staging", "options", "path"),
    [
        ("allreduce", 0.0, {}, "nccl"),
        ("odsgd-colocated", 0.0, {}, "nccl"),
        ("allreduce", 0.0, {"library": "mpi", "messages": "gpu-aware"}, "gpu-aware"),
        ("allreduce", 0.2, {"library": "mpi", "messages": "gpu-aware"}, "staged"),
        *((x, 0.0, {"windows": "ipc"}, "ipc") for x in ("adpsgd", "dasgd", "osgp")),
        *((x, 0.0, {"messages": "gpu-aware"}, "gpu-aware") for x in ("sgp", "odsgd")),
        ("sgp", None, {"windows": "ipc"}, "staged"),
        ("osgp", None, {"messages": "gpu-aware"}, "staged"),
    ],
)
def test_the_path_depends_on_the_kind_of_traffic(algorithm, staging, options, path):
    assert find_gpu_path(gpu_runs(algorithm, staging, **options)[0]) == path


def test_the_answer_and_the_summary_have_every_rows_path(tmp_path):
    shares = {"allreduce": 0.0, "adpsgd": 0.4, "dasgd": 0.002, "sgp": 0.0}
    report = report_of(*(gpu_runs(*x, messages="gpu-aware") for x in shares.items()))
    assert (
        "GPU paths: NCCL for allreduce; GPU-aware MPI for sgp; host memory for adpsgd"
        " (staging takes 40% of its step) and dasgd (under 1%)."
    ) in " ".join(report.brief().split())
    files = render_text_files(report, [], tmp_path)
    (text,) = (
        text for name, text in files.items() if str(name).endswith("summary.csv")
    )
    rows = {x["row"]: x for x in csv.DictReader(io.StringIO(text))}
    assert {row: float(x["staging [1]"]) for row, x in rows.items()} == shares
    assert [rows[row]["gpu_path"] for row in shares] == [
        *("nccl", "staged", "staged", "gpu-aware")
    ]


def on_gpus(run, provenance):
    staging = 0.0 if run.trial.algorithm.startswith("allreduce") else 0.25
    factors = {**run.trial.factors, "network.staging.bandwidth": 1e9}
    return replace(
        run,
        trial=replace(run.trial, factors=factors),
        times=replace(run.times, staging_fraction=staging),
        provenance=provenance,
        origin=RunEnvironment.of(provenance),
    )


@pytest.mark.slow
@pytest.mark.parametrize("fabric", ["virtual", "mpi"])
@pytest.mark.parametrize("sizes", [[4], [1, 2, 4, 8, 16]])
def test_the_answer_with_its_paths_fits_80_columns(sizes, fabric):
    provenance = gpu_runs("sgp", network="Socket")[0].provenance
    provenance |= {
        "hosts": ["nid001000", "nid001001"],
        "gpu": ["NVIDIA H100 80GB HBM3"],
    }
    provenance = provenance if fabric == "mpi" else {}
    runs = [on_gpus(run, provenance) for run in typical_runs(sizes, 2, fabric=fabric)]
    lines = report_of(runs).brief(columns=100).split("\n")
    assert max(map(len, lines)) <= 80
    text = " ".join(" ".join(lines).split())
    assert "NCCL for allreduce; host memory for adpsgd (staging takes 25%" in text
    assert ("TCP sockets" in text) == (fabric == "mpi")


def test_an_answer_on_cpus_names_no_path():
    assert "GPU path" not in report_of(marked_runs("sgp", [1.0] * 3)).brief()


@pytest.mark.slow
def test_a_gpu_preset_stages_every_row_but_the_all_reduces(tmp_path):
    folder = simulate_standard(
        tmp_path,
        "study.ranks=16",
        "algorithm.kind=allreduce,sgp",
        "slowdown.kind=none",
        profile="nvlink-infiniband",
        name="standard",
    )
    report = read_report(folder)
    runs = {run.trial.algorithm: run for run in report.studies[0].rows}
    for kind, run in runs.items():
        is_direct = kind.startswith("allreduce")
        assert find_gpu_path(run) == ("nccl" if is_direct else "staged")
        assert (run.times.staging_fraction == 0.0) == is_direct
    # A message crosses the bus, and within a node the CPU copies it too.
    times, bits = runs["sgp"].times, 8 * MODEL_BYTES
    seconds = times.staging_fraction * times.per_step
    assert bits / PCIE_STAGING.bandwidth < seconds < bits / PCIE_STAGING.host_rate
    assert "GPU paths: NCCL for allreduce" in " ".join(report.brief().split())
    assert "staging is a best case" in " ".join(report.brief().split())
