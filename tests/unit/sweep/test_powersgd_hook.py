"""DDP's PowerSGD hook as a challenger on all-reduce's side, from invented runs."""

import math

import pytest

from dsgd_bench.io.omission_reason import FAILURE_CAUSE
from dsgd_bench.study import experiments, problem_cache
from dsgd_bench.sweep.stages import Purpose, Run
from tests.support.runs import invented_runs
from tests.support.runs.invented_runs import (
    GRADIENT_SECONDS,
    SWEEP,
    TRAINING,
    Model,
    list_leaders,
    name_row,
    read_sweep,
)

WORKLOAD = SWEEP | {
    "problem.hidden": [64],
    "study.ranks": 2,
    "forms.large_problem": True,
}


@pytest.fixture(autouse=True)
def as_workload(monkeypatch):
    """Let the built-in model count as a workload, which would need PyTorch."""
    monkeypatch.setattr(experiments, "is_workload", lambda _: True)
    monkeypatch.setattr(
        invented_runs, "_read_sweep", invented_runs._read_sweep.__wrapped__
    )


def on_links(ratio, **options):
    """Return a model whose transfer in 16 bits takes `ratio` gradients."""
    seconds = 2 * ratio * GRADIENT_SECONDS
    transfers = {"allreduce": seconds, "sgp": seconds, "powersgd": seconds / 30}
    return Model(transfers=transfers, **options)


def without_all_reduce_times(purpose, _, run):
    if purpose is Purpose.PROBES:
        return run._replace(timing=run.timing._replace(all_reduce=None))
    return run


@pytest.mark.parametrize("options", [{}, {"alter": without_all_reduce_times}])
@pytest.mark.parametrize("ratio", [3.9, 4.1])
def test_it_is_probed_and_raced_above_four_gradients(ratio, options):
    model = on_links(ratio, **options)
    model.answer(base=WORKLOAD)
    for purpose in Purpose.PROBES, Purpose.RACE:
        assert bool(model.list_trials(purpose, "powersgd")) == (ratio > 4)


def test_it_leads_the_side_of_all_reduce_with_the_settings_of_the_hook():
    answer = on_links(30).answer(base=WORKLOAD)
    leaders = list_leaders(answer, "powersgd")
    assert len(leaders) == len(list_leaders(answer, "sgp")) == 4
    assert not list_leaders(answer, "allreduce")
    settings = leaders[0].algorithm.settings
    assert (settings["r"], settings["start"], settings["buckets"]) == (4, 2, 0)
    assert any(trial.cell.is_plain_ddp for trial in answer.trials)


def test_all_reduce_takes_the_lead_if_the_hook_needs_many_samples():
    model = on_links(8, costs={"powersgd": 3})
    answer = model.answer(base=WORKLOAD)
    first = [x for x in model.list_trials(Purpose.RACE) if name_row(x) != "sgp"]
    assert first[0].cell.is_ddp_hook
    assert len(list_leaders(answer, "allreduce")) == 4


@pytest.mark.parametrize(("factor", "halves"), [(0.95, False), (0.8, True)])
def test_it_takes_more_steps_only_for_a_clear_gain(factor, halves):
    def find_accumulation(factor):
        def alter(purpose, trial, run):
            if purpose is not Purpose.RACE or not trial.cell.is_ddp_hook:
                return run
            seconds = factor ** -math.log2(trial.compute.accumulation)
            return run._replace(seconds=seconds, samples=TRAINING)

        answer = on_links(100, alter=alter).answer(base=WORKLOAD)
        return list_leaders(answer, "powersgd")[0].compute.accumulation

    assert (find_accumulation(factor) < find_accumulation(1.0)) == halves


@pytest.mark.parametrize("stage", [Purpose.PROBES, Purpose.RACE])
def test_it_is_left_out_if_it_crashes(stage):
    def crash(purpose, trial, run):
        has_crashed = purpose is stage and trial.cell.is_ddp_hook
        return Run(failure="it broke") if has_crashed else run

    answer = on_links(30, alter=crash).answer(base=WORKLOAD)
    ((trial, reason),) = answer.omitted
    assert (name_row(trial), reason.cause) == ("powersgd", FAILURE_CAUSE)
    assert list_leaders(answer, "allreduce")


@pytest.mark.parametrize(
    "changes",
    [
        {"compute.parameters": 100_000},
        {"problem.hidden": [3]},
        {"study.ranks": 1},
        {"axes.algorithms": ["sgp", "powersgd"]},
    ],
    ids=["padded", "nothing to compress", "one rank", "a named rival"],
)
def test_it_is_absent(changes):
    assert read_sweep(base=WORKLOAD).hooks
    assert not read_sweep(changes, WORKLOAD).hooks


def test_it_is_absent_if_the_hook_would_fail_on_a_scalar(monkeypatch):
    problem = problem_cache.outline_problem(read_sweep(base=WORKLOAD).hooks[0])
    monkeypatch.setattr(problem, "shapes", (*problem.shapes, ()))
    monkeypatch.setattr(problem_cache, "outline_problem", lambda _: problem)
    assert not read_sweep(base=WORKLOAD).hooks


def test_it_is_absent_if_a_gradient_is_sparse(monkeypatch):
    problem = problem_cache.outline_problem(read_sweep(base=WORKLOAD).hooks[0])
    monkeypatch.setattr(problem, "has_sparse_gradients", True)
    monkeypatch.setattr(problem_cache, "outline_problem", lambda _: problem)
    assert not read_sweep(base=WORKLOAD).hooks
