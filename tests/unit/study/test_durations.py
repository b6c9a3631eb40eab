"""The announced duration of trials."""

import pytest

from dsgd_bench.config import networks, read_study
from dsgd_bench.study import durations


def test_a_simulated_trial_is_charged_for_its_trace_and_a_pilots_run_is_not():
    changes = "algorithm.kind=sgp", "slowdown.kind=none", "study.ranks=2"
    study = read_study("sweep", changes)
    trials = *study.trials, *networks.with_simulated_network(study).trials
    on_mpi, simulated = map(durations.estimate_trial, trials)
    expected = [on_mpi, simulated + durations.TRACE_SECONDS]
    assert durations.estimate_trials(trials) == pytest.approx(expected)
