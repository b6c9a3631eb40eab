"""Runs for the final loss: their loss, their regime, and when they stop."""

import math

import pytest
from msgspec import structs

import dsgd_bench as db
from dsgd_bench.config.tuned import with_settings
from dsgd_bench.tools.sample_factors.runs import (
    grace_intervals,
    is_hopeless,
    run_to_end,
)
from dsgd_bench.tools.tuning.backends import SimulatorBackend
from tests.support.studies.efficiency_studies import simulated_trial, study_tables

FOUR = {"ranks": 4, "budget": {"steps": 40}}


def run(trial, lr=None, rival=()):
    trial = with_settings(trial, {"optimizer.lr": lr} if lr else {})
    return run_to_end(SimulatorBackend(), trial, rival)


@pytest.mark.parametrize("kind", ["allreduce", "sgp", "ssgd", "adpsgd", "asgd"])
def test_loss_is_that_of_the_full_simulation(tmp_path, kind):
    tables = {"algorithm": {"kind": kind}, "study": FOUR | {"repeats": 1}}
    full = study_tables(
        network={"preset": "ethernet-10"},
        measure={"target": {"validation_loss": 0.0}, "average_window": 0},
        **tables,
    )
    db.simulate(full, results=tmp_path, progress=False)
    (trace,) = map(db.open_trace, tmp_path.glob("*/*/trace.h5"))
    result = run(simulated_trial(**tables))
    assert result.loss == pytest.approx(trace["validation_loss_of_mean"][-1])
    assert result.samples == trace["samples_done"].sum()


@pytest.mark.parametrize(
    ("algorithm", "period", "gradients", "staleness", "ratio"),
    [
        ({"kind": "allreduce"}, 1, 1, 0, 1),
        ({"kind": "dpsgd"}, 1, 1, 0, 1),
        ({"kind": "independent"}, 1, math.inf, 0, 1),
        ({"kind": "localsgd", "every": 5}, 5, 5, 0, 1),
        ({"kind": "diloco", "every": 8, "fragments": 4}, 8, 8, 0, 1),
        ({"kind": "allreduce-compressed", "codec": "fp16"}, 1, 1, 0, 2),
        ({"kind": "sparta", "density": 0.1}, 1, 1, 0, 10),
        ({"kind": "asgd"}, 1, 1, 2, 1),  # the updates of the two other workers
        ({"kind": "dasgd", "every": 4}, 4, 4, None, 1),
        # one average per 50 ms, and one gradient per 10 ms
        ({"kind": "adpsgd-waitfree", "interval": 0.05}, 1, 5, None, 1),
    ],
    ids=lambda value: value["kind"] if isinstance(value, dict) else "",
)
def test_regime(algorithm, period, gradients, staleness, ratio):
    regime = run(simulated_trial(algorithm=algorithm, study=FOUR), 0.1).regime
    assert regime.period == period
    assert regime.gradients_per_exchange == pytest.approx(gradients, rel=0.15)
    assert regime.compression_ratio == pytest.approx(ratio, rel=0.02)
    assert staleness is None or regime.staleness == pytest.approx(staleness, abs=0.1)


def test_diverged_run_ends_at_once():
    trial = simulated_trial(optimizer={"weight_decay": 1.0})
    result = run(trial, 1e30)
    assert result.loss is None
    assert result.samples <= 8 * 8


def test_hopeless_run_stops_and_a_good_one_does_not():
    trial = simulated_trial()
    rival = run(trial)
    assert run(trial, rival=rival.history) == rival
    stopped = run(trial, 1e-3, rival.history)
    assert stopped.loss is None
    assert stopped.samples < 0.65 * rival.samples


@pytest.mark.parametrize("schedule", ["linear", "cosine", "wsd"])
@pytest.mark.parametrize("seed", range(3))
def test_high_rate_that_wins_in_the_end_is_not_stopped(schedule, seed):
    trial = simulated_trial(
        algorithm={"kind": "allreduce"},
        study={"ranks": 3, "budget": {"steps": 45}},
        optimizer={"schedule": {"kind": schedule}},
    )
    trial = structs.replace(trial, seed=seed)
    rival, high = run(trial, 0.5), run(trial, 2.0)
    assert high.loss < rival.loss
    assert run(trial, 2.0, rival.history) == high


@pytest.mark.parametrize(
    ("kind", "intervals"), [("constant", 10), ("cosine", 10), ("wsd", 18)]
)
def test_grace_lasts_until_the_rate_has_halved(kind, intervals):
    trial = simulated_trial(optimizer={"schedule": {"kind": kind}})
    assert grace_intervals(trial, 1000) == intervals


def test_run_without_a_rival_is_never_hopeless():
    assert not is_hopeless((), 10, [9.0] * 15)
