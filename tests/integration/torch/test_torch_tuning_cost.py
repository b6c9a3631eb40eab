"""The estimate of ``--tune`` uses a workload's measured gradient time."""

from dataclasses import replace

import pytest

from dsgd_bench.analysis import tuning_cost
from dsgd_bench.analysis.metrics.run_record import TimingMetrics
from dsgd_bench.cli.dispatch import main
from dsgd_bench.study.estimates import durations
from dsgd_bench.trace import open_trace
from tests.support.paths import ROOT
from tests.support.runs.regression_runs import config_runs

STUDY = f"""
study = {{ ranks = 2, budget = {{ steps = 2 }} }}
compute = {{ mode = "emulated", seconds = 0.004 }}
algorithm = {{ kind = "allreduce" }}
[problem]
kind = "torch"
workload = "{ROOT}/tests/support/workloads/deep_workload.py:make"
batch = 2
"""


@pytest.mark.slow
def test_a_simulation_records_the_gradient_time(tmp_path, monkeypatch):
    pytest.importorskip("torch", reason="PyTorch is not installed")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(durations, "_time_call", lambda call: call() and 0.25)
    (tmp_path / "mine.toml").write_text(STUDY)
    assert main(["simulate", "mine.toml", "-j1"]) == 0
    (path,) = tmp_path.rglob("trace.h5")
    assert open_trace(path).provenance["gradient_cpu_seconds"] == 0.25


@pytest.mark.parametrize("fabric", ["virtual", "mpi"], ids=["simulated", "real"])
def test_the_estimate_is_proportional_to_a_long_gradient(fabric):
    def estimate(seconds):
        run = config_runs()[0]
        times = TimingMetrics(seconds={"compute": 20 * seconds}, steps_per_rank=(20,))
        recorded = {} if fabric == "mpi" else {"gradient_cpu_seconds": seconds}
        run = replace(run, fabric=fabric, times=times, provenance=recorded)
        return tuning_cost.estimate_tuning_seconds([run])

    assert estimate(30.0) == pytest.approx(3 * estimate(10.0), rel=0.01)
