"""Pauses and recorded outages last as long as stated, whenever a gradient began."""

import pytest

import dsgd_bench as db
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.slowdowns import Slowdown
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import SlowdownSpec
from dsgd_bench.study.plan import check_watchdog
from dsgd_bench.testing.harness import run_rank

PERIODIC = SlowdownSpec("pause", start=1.0, duration=0.5, period=2.0)
OUTAGE = ("1,0,1000", "1.5,0,1")


@pytest.mark.parametrize(
    ("start", "work", "seconds"),
    [
        (0.0, 1.0, 1.0),
        (0.9, 0.2, 0.7),
        (1.2, 0.1, 0.4),
        (1.5, 1.5, 1.5),
        (2.9, 0.2, 0.7),
        (0.5, 4.0, 5.5),
    ],
)
def test_gradient_is_prolonged_by_the_pauses_that_it_meets(start, work, seconds):
    factor = Slowdown(PERIODIC, seed=0, rank=0).mean_factor(0, start, work)
    assert work * factor == pytest.approx(seconds)


@pytest.mark.parametrize("mode", ["minimum", "added"])
@pytest.mark.parametrize("gradient_seconds", [0.1, 0.3, 0.5, 2.0])
@pytest.mark.parametrize(
    "keys",
    [
        {"kind": "pause", "start": 1.0, "duration": 0.5},
        {"kind": "recorded", "speeds": OUTAGE},
    ],
    ids=["pause", "recorded"],
)
def test_outage_costs_its_duration(keys, gradient_seconds, mode):
    options = {"slowdown": SlowdownSpec(**keys, mode=mode), "compute": gradient_seconds}
    (record,) = World(1).run(lambda f: run_rank(f, "allreduce", steps=20, **options))
    lost = record.column("duration").sum() - 20 * gradient_seconds
    assert lost == pytest.approx(0.5, abs=1e-3)
    assert record.column("injected").sum() == pytest.approx(0.5, abs=1e-3)


def read(**slowdown):
    return db.read_study(
        {
            "study": {"ranks": 2, "budget": {"steps": 4}},
            "problem": {"kind": "quadratic"},
            "algorithm": {"kind": "allreduce"},
            "compute": {"mode": "emulated", "seconds": 0.5},
            "slowdown": slowdown,
        }
    )


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"start": 1}, "slowdown.duration is missing"),
        ({"duration": 2, "period": 2}, "the pause never ends"),
        ({"duration": 2, "factor": 3}, "slowdown.factor has no effect"),
    ],
)
def test_invalid_pause_is_rejected(keys, message):
    with pytest.raises(ConfigError, match=message):
        read(kind="pause", **keys)


def test_watchdog_must_outlast_a_pause_but_not_a_recorded_factor():
    machine = Machine(watchdog=10)
    check_watchdog(read(kind="recorded", speeds=list(OUTAGE)), machine)
    with pytest.raises(ConfigError, match=r"take 20\.5 s"):
        check_watchdog(read(kind="pause", duration=20), machine)
