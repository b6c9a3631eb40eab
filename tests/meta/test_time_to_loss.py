"""The reading of the answer and the arithmetic behind the times to a loss."""

import math
from dataclasses import replace

import pytest

from tests.support.manual import import_script
from tests.support.marked_runs import BATCH, marked_runs, report_of

arms = import_script("loss_runs.arms")
program = import_script("time_to_loss")
tuning = program.tuning


@pytest.mark.parametrize("columns", [80, 200])
def test_the_script_gets_the_call_and_the_factors_of_a_printed_answer(columns):
    runs = []
    for run in marked_runs("adpsgd-shared", [600] * 3, nodes=16):
        factors = {**run.trial.factors, "benchmark.global_batch": 16 * BATCH}
        factors["benchmark.max_batch"] = None
        runs.append(replace(run, trial=replace(run.trial, factors=factors)))
    answer = report_of(runs).brief(columns=columns)
    train, faster = arms.read_advice(answer, 0.1, 16 * BATCH)
    assert f"every {train.accumulation} batches" in train.call
    assert "bfloat16" in faster.call
    assert faster.accumulation < train.accumulation
    for arm in train, faster:
        compile(arms.add_argument(arm.call, "max_grad_norm=1"), "answer", "exec")
        assert arm.rate == pytest.approx(0.1 * arm.accumulation, rel=0.01)  # for SGD


@pytest.mark.parametrize("first_steps", [50, 5000])
def test_tuning_recovers_a_known_law(monkeypatch, tmp_path, first_steps):
    workload = program.WORKLOADS[0]._replace(
        first_rate=0.01, first_steps=dict.fromkeys((10, 20, 80), first_steps)
    )

    def measure_loss(setting, _):
        _, batch, rate, steps = setting
        needed = 8000 * (1 + batch / 40) / batch
        mistuning = math.log(2000 * rate / batch) ** 2
        return workload.target + 0.2 * math.log(needed / steps) + mistuning

    monkeypatch.setattr(tuning, "measure_loss", measure_loss)
    monkeypatch.setattr(tuning, "BATCHES_FILE", tmp_path / "batches.csv")
    tuning.tune([workload])
    assert [tuned.rate for tuned in tuning.list_tuned(workload)] == [0.005, 0.01, 0.04]
    assert tuning.fit_batch_law(workload) == pytest.approx((8000, 40), rel=0.01)
    halfway = measure_loss(("", 20, 0.01, 300), ())
    assert tuning.find_correction(workload, halfway) == pytest.approx(2, rel=0.01)
