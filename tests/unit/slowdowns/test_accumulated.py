"""The slowdown of a step whose micro-batches each draw their own factor."""

import numpy as np
import pytest

from dsgd_bench.slowdowns.schedule import AccumulatedSlowdown, Slowdown
from dsgd_bench.spec.trial import SlowdownSpec

SHARES = np.array([0.5, 0.3, 0.2])


@pytest.mark.parametrize(
    "spec",
    [
        SlowdownSpec("heavy-tailed", factor=3.0, alpha=2.0),
        SlowdownSpec("transient", factor=3.0, probability=0.3),
        SlowdownSpec("constant", factor=3.0),
    ],
    ids=lambda spec: spec.kind,
)
def test_micro_batches_have_the_factors_of_consecutive_single_steps(spec):
    single = Slowdown(spec, seed=5, rank=1)
    accumulated = AccumulatedSlowdown(spec, lambda _: SHARES, seed=5, rank=1)
    for step in range(8):
        parts = SHARES * [single.factor(3 * step + index) for index in range(3)]
        assert accumulated.mean_factor(step, 0.0, 1.0) == pytest.approx(parts.sum())
        before_last = accumulated.factor_before_last(step, 0.0, 1.0)
        assert before_last == pytest.approx(parts[:-1].sum())


@pytest.mark.parametrize(
    ("start", "work", "delay"),
    [
        (0.0, 1.0, 0.0),
        (0.0, 3.0, 1.0),
        (2.5, 1.0, 0.5),
        (0.0, 5.0, 1.0),
        (0.0, 6.0, 2.0),
    ],
)
def test_a_gradient_waits_for_each_pause_that_interrupts_it(start, work, delay):
    spec = SlowdownSpec("pause", start=2.0, duration=1.0, period=4.0)
    slowdown = Slowdown(spec, seed=0, rank=0)
    assert slowdown.mean_factor(0, start, work) == pytest.approx(1 + delay / work)
    assert slowdown.factor(0) == pytest.approx(4 / 3)
