"""The share of host arithmetic in a run with an emulated model."""

from dataclasses import replace

import pytest

from dsgd_bench.analysis.emulated_model import find_emulated_model
from dsgd_bench.analysis.metrics.run_record import TimingMetrics
from tests.support.runs.regression_runs import config_runs


@pytest.mark.parametrize(
    ("nodes", "settings", "fraction", "warns"),
    [
        (1, {}, 0.8, True),
        (2, {}, 0.3, True),
        (1, {"slowdown.links.bandwidth": 1e9}, 0.3, True),
        (1, {"compute.device": "cuda"}, 0.0, False),
    ],
)
def test_copies_within_a_host_count_as_arithmetic(nodes, settings, fraction, warns):
    run = config_runs()[0]
    assert find_emulated_model(run) is None
    factors = {"compute.parameters": 10**6, "compute.seconds": 0.1} | settings
    seconds = {"compute": 3.0, "update": 2.0, "transfer": 5.0}
    trial = replace(run.trial, factors=factors, nodes=nodes)
    times = TimingMetrics(seconds=seconds, steps_per_rank=(10, 10))
    model = find_emulated_model(replace(run, fabric="mpi", trial=trial, times=times))
    assert model.arithmetic_fraction == pytest.approx(fraction)
    assert model.has_notable_arithmetic == warns


@pytest.mark.parametrize(("update", "warns"), [(1.4, False), (1.6, True)])
def test_warns_from_15_percent_of_a_step(update, warns):
    run = config_runs()[0]
    factors = {"compute.parameters": 10**6, "compute.seconds": 0.4}
    seconds = {"compute": 8.0, "update": update, "transfer": 2.0 - update}
    trial = replace(run.trial, factors=factors, nodes=2)
    times = TimingMetrics(seconds=seconds, steps_per_rank=(10, 10))
    model = find_emulated_model(replace(run, fabric="mpi", trial=trial, times=times))
    assert model.has_notable_arithmetic == warns
