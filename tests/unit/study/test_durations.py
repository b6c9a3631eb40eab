"""The announced duration of trials."""

import pytest
from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis import tuning_cost
from dsgd_bench.config import networks, read_study
from dsgd_bench.study import durations, plan


def test_a_simulated_trial_is_charged_for_its_trace_and_a_pilots_run_is_not():
    changes = "algorithm.kind=sgp", "slowdown.kind=none", "study.ranks=2"
    study = read_study("sweep", changes)
    trials = *study.trials, *networks.with_simulated_network(study).trials
    on_mpi, simulated = map(durations.estimate_trial, trials)
    expected = [on_mpi, simulated + durations.TRACE_SECONDS]
    assert durations.estimate_trials(trials) == pytest.approx(expected)


def estimate_step(kind, ranks, slowdown, *changes):
    """Return the estimated CPU time of a step with ResNet-50's size and time."""
    changes = (
        *(f"axes.algorithms=['{kind}']", f"axes.slowdowns=['{slowdown}']"),
        *("compute.parameters=25600000", "compute.seconds=0.087", "forms.probe=true"),
        *("network.preset=infiniband-100", "network.ranks_per_node=4"),
        *("problem.kind=diluted-digits", "problem.critical_batch=25600"),
        *("problem.model_batch=32", f"study.ranks={ranks}", *changes),
    )
    trials = read_study("sweep", changes).trials
    trial = next(x for x in trials if x.algorithm.kind.startswith(kind))
    facts = ALGORITHMS[trial.algorithm.kind]
    return tuning_cost.estimate_step_overhead(trial.flat(), facts, 9640)


def test_only_dasgd_with_delays_is_slow_to_simulate_on_many_ranks():
    without_delays = estimate_step("dasgd", 128, "none")
    assert without_delays == estimate_step("dasgd", 32, "none")
    with_delays = estimate_step("dasgd", 128, "delays")
    assert with_delays > 10 * without_delays
    assert with_delays > 3 * estimate_step("dasgd", 32, "delays")
    assert with_delays > 10 * estimate_step("odsgd", 128, "delays")
    queued = estimate_step("dasgd", 128, "delays", "network.model=ports")
    assert queued == without_delays


def test_dasgd_sends_small_messages_to_every_rank():
    few, many = (
        estimate_step("dasgd", ranks, "none", "compute.parameters=100000")
        for ranks in (32, 128)
    )
    assert many - few == pytest.approx(96 * tuning_cost.TRANSFER_SECONDS)


def test_ranks_that_share_a_core_set_up_one_after_another(monkeypatch):
    changes = "algorithm.kind=allreduce", "slowdown.kind=none", "study.ranks=8"
    (trial,) = read_study("sweep", changes).trials
    monkeypatch.setattr(durations, "_time_problem", lambda _: (0.0, 0.0, 9640))
    monkeypatch.setattr(durations, "can_time", lambda _: True)
    estimates = {}
    for cores in (2, 8, 64):
        monkeypatch.setattr(durations.provenance, "usable_cores", lambda n=cores: n)
        estimates[cores] = durations.estimate_trial(trial)
    assert estimates[64] == estimates[8]
    waiting = 3 * durations.MPI_OVERHEAD_SECONDS
    assert estimates[2] == pytest.approx(estimates[8] + waiting)


def test_each_launch_of_a_pytorch_trial_imports_pytorch(monkeypatch):
    changes = "axes.algorithms=['sgp']", "axes.slowdowns=['1Gbit']", "forms.probe=true"
    trials = read_study("sweep", (*changes, "study.ranks=2")).trials
    trial = next(x for x in trials if x.algorithm.kind == "osgp")
    cost = plan.estimate_cost(trial)
    monkeypatch.setattr(plan, "estimate_cost", lambda *_, **__: cost)
    monkeypatch.setattr(durations, "_time_problem", lambda _: (0.0, 0.0, 9640))
    monkeypatch.setattr(durations, "can_time", lambda _: True)
    monkeypatch.setattr(durations.provenance, "usable_cores", lambda: 2)
    trial = structs.replace(trial, problem=structs.replace(trial.problem, kind="torch"))
    launches = 1 + plan.count_probes(trial)
    assert launches > 1
    expected = cost.seconds + launches * durations.TORCH_IMPORT_SECONDS
    assert durations.estimate_trial(trial) == pytest.approx(expected)
