"""The division of a slowed gradient's time into computation and injected delay."""

import numpy as np
import pytest

from dsgd_bench import problems
from dsgd_bench.config import read_study
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.trial.worker import TrialWorker

TABLES = {
    "study": {"ranks": 1, "budget": {"steps": 1}},
    "problem": {"kind": "message", "dimension": 8, "layers": 4},
    "algorithm": {"kind": "allreduce-bucketed"},
    "compute": {"mode": "emulated", "seconds": 1.0},
    "slowdown": {"kind": "constant", "factor": 1.1},
}


@pytest.mark.parametrize("callback_seconds", [0.0, 0.01, 0.15, 2.0])
def test_slow_callbacks_make_no_time_negative(callback_seconds):
    (trial,) = read_study(TABLES).trials
    problem = problems.make(trial.problem, 0)

    def compute(fabric):
        x, worker = problem.initial(), TrialWorker(trial, problem, fabric)
        worker.gradient(x, np.zeros_like(x), lambda _: fabric.pause(callback_seconds))
        return fabric.ledger.training, fabric.now()

    ((timers, elapsed),) = World(1).run(compute)
    assert min(timers.compute, timers.injected) >= 0.0
    attributed = timers.compute + timers.injected + 4 * callback_seconds
    assert attributed == pytest.approx(elapsed)
