"""The confirming trials on MPI, given runs with chosen results."""

from dataclasses import replace

import pytest

from dsgd_bench.analysis.aggregation import group_runs
from dsgd_bench.analysis.metrics.disturbance import Disturbance
from dsgd_bench.tools.standard.advice.advisor import advise_on_runs
from dsgd_bench.tools.standard.choice import confirmation
from tests.support.runs.marked_runs import make_trials, marked_runs


@pytest.fixture
def plan(monkeypatch):
    """Return a function that gives the kinds and accumulations of the next round."""

    def plan(runs, omitted=()):
        advice = advise_on_runs(group_runs(runs), is_complete=True, omitted=omitted)
        monkeypatch.setattr(confirmation, "_advise", lambda _: advice)
        stored = [(x, None) for x in (*trials_of("allreduce"), *trials_of("osgp"))]
        return {
            x.algorithm.kind: x.compute.accumulation
            for x in confirmation._plan_job(stored)
        }

    return plan


def trials_of(kind):
    return make_trials(kind, "undisturbed", 4, 3, "standard")


def all_reduce(rate):
    return marked_runs("allreduce", [rate] * 3, max_batch=None)


def test_a_disturbed_machine_confirms_only_what_has_never_run(plan):
    busy = Disturbance(0.3, 0.5, "other processes")
    runs = [
        replace(x, times=replace(x.times, disturbance=busy)) for x in all_reduce(100)
    ]
    omitted = [
        (x, "traffic: needs 2.1 s per round (limit 2 s)") for x in trials_of("osgp")
    ]
    assert set(plan(all_reduce(100), omitted)) == {"allreduce-bucketed", "osgp"}
    assert set(plan(runs, omitted)) == {"osgp"}


def test_an_unlucky_confirmation_is_not_chased(plan):
    (count,) = plan(all_reduce(1000)).values()
    run = all_reduce(900)[0]
    factors = {**run.trial.factors, "compute.accumulation": count}
    unlucky = replace(run, trial=replace(run.trial, factors=factors, id="unlucky"))
    assert not plan([*all_reduce(1000), unlucky])


def test_no_confirmation_overruns_the_announced_duration(plan):
    """Five steps of 18 s would outlast the 66 s of the whole job."""
    assert not plan(all_reduce(25))
