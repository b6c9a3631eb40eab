"""Steady-state step times, against theory and against full simulations."""

import math

import numpy as np
import pytest
from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config.study import read_study
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.spec.trial import SlowdownSpec
from dsgd_bench.study.simulation import simulate_search_run
from dsgd_bench.tools.recommender.timing import compression, merged_steps, steady_state
from dsgd_bench.tools.sample_factors.regime import measure_regime
from dsgd_bench.trace.merging import assemble
from dsgd_bench.trial.groups.slowest_member import SlowestMember

GIGABYTE = 10**9


def make_trial(algorithm, transfer, *, steps=1, ranks=4, group=1, **tables):
    """Return a trial with gradients of 1 s, whose model takes `transfer` s to send."""
    study = {
        "study": {
            "ranks": ranks * group,
            "ranks_per_worker": group,
            "budget": {"steps": steps},
        },
        "algorithm": algorithm,
        "problem": {"kind": "message", "dimension": 1024, "layers": 32, "batch": 1},
        "compute": {"mode": "emulated", "seconds": 1.0},
        "network": {
            "preset": "ethernet-10",
            "wire_bytes": GIGABYTE,
            "ranks_per_node": group,
            "overlap_in_groups": True,
            "inter_node": {"bandwidth": 8 * GIGABYTE / transfer},
            "intra_node": {"bandwidth": 16 * GIGABYTE},
        },
    }
    return read_study(study | tables, name="steady").trials[0]


def measure(trial):
    """Time a trial on the stand-in model, as the plans of a prediction are."""
    model = compression.ExchangedModel(GIGABYTE, GIGABYTE // 4)
    payload = compression.payload_of(trial.algorithm, model, trial.network)
    unslowed = structs.replace(trial, slowdown=SlowdownSpec())
    members = [SlowestMember(unslowed, worker) for worker in range(trial.ranks)]
    steps = range(merged_steps.SAMPLED_STEPS)
    seconds = np.array([[member.seconds(step) for step in steps] for member in members])
    samples = merged_steps.with_slowdowns(trial, seconds)
    work = steady_state.Work(payload, samples, np.zeros(trial.ranks))
    return steady_state.measure(trial, work)


def diloco(every, fragments=1, tau=0, **more):
    return {"kind": "diloco", "every": every, "fragments": fragments, "tau": tau} | more


# A ring all-reduce of four workers lasts 1.5 transfers.
@pytest.mark.parametrize(
    ("algorithm", "transfer", "expected"),
    [
        ({"kind": "allreduce"}, 200, 301),
        ({"kind": "localsgd", "every": 500}, 200, 1 + 300 / 500),
        (diloco(500, tau=100), 200, 1 + 200 / 500),
        (diloco(100, 8, 5), 40, 1 + (60 / 8 - 5) / 12.5),
        (diloco(100, 8, 90), 60, 1.0),
        (diloco(100, 8, 90), 200, 3.0),
        (diloco(100, codec="int4"), 200, 1 + 3 * (4 + 32 / 128) / 32),
        ({"kind": "sgp"}, 200, 201),
        ({"kind": "osgp"}, 200, 200),
        ({"kind": "osgp", "tau": 4}, 200, 50),
        ({"kind": "asgd"}, 200, 800),
    ],
)
def test_step_time_follows_theory(algorithm, transfer, expected):
    state = measure(make_trial(algorithm, transfer))
    assert state.step_seconds == pytest.approx(expected, rel=0.01)
    assert state.regime.period == algorithm.get("every", 1)


def test_slowly_growing_backlog_gives_the_sustainable_time():
    # Each all-reduce is 5 % late, which the delay of 90 steps hides for 1,500 steps.
    state = measure(make_trial(diloco(100, 8, 90), 70))
    assert state.backlog_grows
    assert state.step_seconds == pytest.approx(1.05, rel=0.001)


@pytest.mark.parametrize(
    ("kind", "expected"),
    [("allreduce", 4), ("osgp", 4), ("ssp", 4 * 4 / 3), ("adpsgd", 4 / 3.25)],
)
def test_straggler_counts_per_global_batch(kind, expected):
    slowdown = {"kind": "constant", "ranks": [0], "factor": 4.0}
    state = measure(make_trial({"kind": kind}, 1e-3, slowdown=slowdown))
    assert state.step_seconds == pytest.approx(expected, rel=0.01)
    assert state.communication_share < 0.01


def test_recorded_speeds_count_over_the_whole_recording():
    slowdown = {"kind": "recorded", "speeds": ["5000,0,3", "10000,0,3"]}
    trial = make_trial({"kind": "allreduce"}, 1e-3, slowdown=slowdown)
    assert measure(trial).step_seconds == pytest.approx(2, rel=0.02)


@pytest.mark.slow
def test_merged_steps_agree_with_full_simulations():
    compute = {"mode": "emulated", "seconds": 1.0}
    compute |= {"distribution": "lognormal", "variation": 0.1}
    for algorithm, transfer, shape in [
        ({"kind": "allreduce-bucketed", "buckets": 8}, 0.5, {}),
        ({"kind": "localsgd", "every": 20}, 10, {"group": 2}),
        (diloco(40, 4, 3), 20, {}),
        (diloco(40, 4, 25), 30, {}),
        ({"kind": "allreduce-compressed", "codec": "int4"}, 20, {}),
        ({"kind": "adpsgd-waitfree"}, 12, {}),
        ({"kind": "swift"}, 10, {}),
        ({"kind": "dasgd"}, 2, {"ranks": 10}),
    ]:
        trial = make_trial(algorithm, transfer, steps=240, compute=compute, **shape)
        trace = assemble(simulate_search_run(trial, math.inf))
        late = {name: trace[name][:, 80:200] for name in trace if trace[name].ndim == 2}
        state, name = measure(trial), algorithm["kind"]
        full = measure_regime(trial, late, GIGABYTE)
        seconds = np.nanmean(late["duration"])
        assert state.step_seconds == pytest.approx(seconds, rel=0.03), name
        measured = structs.astuple(state.regime)
        assert measured == pytest.approx(structs.astuple(full), rel=0.25), name


@pytest.mark.slow
def test_every_algorithm_has_a_cost_independent_of_links_and_period(monkeypatch):
    events, run = [], World.run

    def counting(world, work):
        results = run(world, work)
        events.append(world.events)
        return results

    monkeypatch.setattr(World, "run", counting)
    monkeypatch.setattr(steady_state, "SIMULATED_STEPS", 32)
    for kind in ALGORITHMS:
        has_period = "every" in ALGORITHMS[kind].settings and kind != "gossip-pga"
        for every, transfer in (20, 100), (500, 100_000):
            algorithm = {"kind": kind} | ({"every": every} if has_period else {})
            state = measure(make_trial(algorithm, transfer))
            assert 1 <= state.step_seconds < math.inf, kind
        assert events[-1] < 2 * events[-2], kind
