"""The predicted time of a step, for gradients of 1 s and chosen overheads."""

import pytest

from dsgd_bench.analysis.step_model import StepModel, time_step
from dsgd_bench.spec.trial import SlowdownSpec

NONE = SlowdownSpec()
STRAGGLER = SlowdownSpec(kind="constant", ranks=(1,), factor=5.0)


@pytest.mark.parametrize(
    ("changes", "slowdown", "accumulation", "seconds"),
    [
        ({}, NONE, 2, 2 + 3 + 0.5),
        ({"group": 0.25}, NONE, 2, 2 + 3 + 0.5 + 0.25),
        ({"overlaps": True}, NONE, 2, 3 + 0.5),
        ({"overlaps": True}, NONE, 4, 4 + 0.5),
        ({}, STRAGGLER, 2, 10 + 3 + 0.5),
        ({"waits_for": "neighbors"}, STRAGGLER, 2, 10 + 3 + 0.5),
        ({"waits_for": "none"}, STRAGGLER, 2, 4 / (3 / 5.5 + 1 / 13.5)),
        ({"balances": True}, STRAGGLER, 2, 2 * 4 / 3.2 + 3 + 0.5),
        ({"paces": (1.0, 1.0, 2.0, 1.0)}, NONE, 2, 4 + 3 + 0.5),
    ],
)
def test_a_step_adds_or_overlaps_its_parts(changes, slowdown, accumulation, seconds):
    model = StepModel(4, gradient=1.0, update=0.5, transfer=3.0, **changes)
    assert time_step(model, slowdown, accumulation) == pytest.approx(seconds)


def test_a_straggler_slows_its_whole_group():
    model = StepModel(2, gradient=1.0, waits_for="none", ranks_per_worker=2)
    assert time_step(model, STRAGGLER, 1) == pytest.approx(2 / (1 + 1 / 5))


@pytest.mark.parametrize(
    ("waits_for", "seconds"), [("all", 1 + 2 * 7 / 16), ("none", 1.5)]
)
def test_random_delays_cost_their_maximum_or_their_mean(waits_for, seconds):
    """One of two workers is delayed in 1 - (3 / 4)^2 of the steps."""
    delays = SlowdownSpec(kind="transient", factor=3.0, probability=0.25)
    model = StepModel(2, gradient=1.0, waits_for=waits_for)
    assert time_step(model, delays, 1) == pytest.approx(seconds, rel=0.01)


@pytest.mark.parametrize(("overlaps", "transfer"), [(False, 4.5), (True, 6.5)])
def test_the_fitted_transfer_explains_a_measured_step(overlaps, transfer):
    model = StepModel(4, gradient=1.0, update=0.5, overlaps=overlaps)
    assert model.fit(NONE, 2, seconds=7.0).transfer == pytest.approx(transfer, rel=1e-5)
