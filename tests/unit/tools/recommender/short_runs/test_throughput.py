"""The throughput of the trials of short runs."""

import pytest
from msgspec import structs

from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.short_runs import throughput
from tests.support.studies.recommend_studies import proxy_tasks


def short_trials(requested, *kinds):
    return [task.trial for task in proxy_tasks(requested, *kinds)]


def test_straggler_sets_the_pace_of_workers_that_wait(tmp_path):
    """Of a global batch of 8, a balanced straggler still takes one sample."""
    requested = Conditions(4, bytes=1000, gradient_time=1.0, slow=4.0)
    trials = short_trials(requested, "dpsgd", "osgp", "adpsgd", "allreduce-balanced")
    timings = throughput.time_trials(trials, tmp_path, 1)
    rates = [each.throughput for each in timings]
    assert rates == pytest.approx([1.0, 1.0, 3.25, 2.0], rel=0.1)
    assert timings[2].shares["injected"] == pytest.approx(3 / 4 / 4, abs=0.04)


@pytest.mark.ci
@pytest.mark.parametrize("buckets", [0, 2])
@pytest.mark.parametrize(("is_dropped", "rate"), [(False, 2.0), (True, 3.0)])
def test_every_form_of_balancing_has_a_throughput(buckets, is_dropped, rate):
    requested = Conditions(4, bytes=1000, gradient_time=1.0, slow=4.0)
    [trial] = short_trials(requested, "allreduce-balanced")
    settings = {
        **trial.algorithm.settings,
        "buckets": buckets,
        "drop_stragglers": is_dropped,
    }
    algorithm = structs.replace(trial.algorithm, settings=settings)
    timing = throughput.time_trial(structs.replace(trial, algorithm=algorithm))
    assert timing.throughput == pytest.approx(rate, rel=0.1), timing.error


def test_run_includes_an_exchange_after_local_steps():
    [trial] = short_trials(Conditions(2, bytes=8000), "localsgd")
    assert throughput.time_trial(trial).sent_bytes == pytest.approx(1000)


def test_timings_are_kept_but_failures_are_not(tmp_path, monkeypatch):
    first, second = short_trials(Conditions(2), "allreduce", "sgp")
    [kept] = throughput.time_trials([first], tmp_path, 1)
    with monkeypatch.context() as patch:
        patch.setattr(throughput.steady_state, "measure_trial", lambda *_: 1 / 0)
        again, failed = throughput.time_trials([first, second], tmp_path, 1)
    assert again == kept
    assert "ZeroDivisionError" in failed.error
    assert throughput.time_trials([second], tmp_path, 1)[0].throughput > 0
