"""The reading of the answer and the arithmetic behind the times to a loss."""

import math
from dataclasses import replace

import pytest

from tests.support.manual import import_script
from tests.support.runs.marked_runs import BATCH, marked_runs, report_of

arms = import_script("loss_runs.arms")
program = import_script("time_to_loss")
tuning = program.tuning


def test_the_script_gets_the_lines_and_the_factors_of_a_plan():
    runs = []
    for run in marked_runs("adpsgd-shared", [600] * 3, nodes=16):
        factors = {**run.trial.factors, "benchmark.global_batch": 16 * BATCH}
        factors["benchmark.max_batch"] = None
        runs.append(replace(run, trial=replace(run.trial, factors=factors)))
    report = report_of(runs)
    entry = report.studies[0].verdicts[0].record()["ranking"][0]
    ddp = arms.Arm(arms.DDP, "", "", batch=16 * BATCH, steps=10**5, rate=0.1)
    arm = arms.apply_plan(arms.ADVICE, entry, ddp)
    assert arm.code == arms.read_note(report.brief(), "Train")
    compile(arms.add_argument(arm.code, "max_grad_norm=1"), "answer", "exec")
    assert arm.rate == pytest.approx(0.1 * entry["accumulation"])  # for SGD
    assert ddp.steps / entry["accumulation"] < arm.steps < ddp.steps
    entry["plan"]["fine_tuning_clip_factor"] = 6.0
    assert arms.apply_plan("", entry, ddp).clip_factor == 1
    assert arms.apply_plan("", entry, ddp, is_fine_tuning=True).clip_factor == 6


def test_a_rival_on_three_hosts_gets_the_nearest_batches_and_can_be_stored(tmp_path):
    workload = program.CELLS["pretraining-slow-host"]
    rivals = arms.list_rival_batches(workload, arms.FEWER_HOSTS)
    for arm, tuned in zip(rivals, tuning.list_tuned(workload), strict=True):
        assert arm.batch % 3 == 0
        assert abs(arm.batch - tuned.batch) <= 1
        assert (arm.steps < tuned.steps) == (arm.batch > tuned.batch)
    program.append_records(tmp_path / "rivals.csv", rivals)
    assert program.read_records(tmp_path / "rivals.csv", arms.Arm) == rivals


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
