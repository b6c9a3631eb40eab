"""The settings of the large sweep: neither its schedule nor its budget decides."""

import pytest

from dsgd_bench.config import read_study
from dsgd_bench.config.study import check_measured


def test_every_trial_stops_at_its_target_or_before_the_rates_first_step():
    study = read_study("sweep-large")
    check_measured(study)
    for trial in study.trials:
        assert trial.measure.stop_at_target
        assert trial.budget.epochs < trial.optimizer.schedule.at[0]


def test_dasgd_has_less_momentum_at_the_same_effective_rate():
    optimizers = {
        t.algorithm.kind: t.optimizer for t in read_study("sweep-large").trials
    }
    own, shared = optimizers["dasgd"], optimizers["allreduce"]
    assert own.momentum < shared.momentum
    assert own.lr / (1 - own.momentum) == pytest.approx(
        shared.lr / (1 - shared.momentum)
    )
    assert own.schedule.at == shared.schedule.at


def test_all_reduce_has_the_rivals_of_the_default_sweep():
    trials = read_study("sweep-large").trials
    dropping = [t for t in trials if t.algorithm.settings.get("drop_stragglers")]
    accumulating = [t for t in trials if t.compute.accumulation > 1]
    assert {trial.ranks for trial in dropping} == {4, 8, 16}
    conditions = {(t.slowdown.kind, t.slowdown.links.bandwidth) for t in accumulating}
    assert conditions == {("heavy-tailed", 0), ("none", 2.5e9)}
