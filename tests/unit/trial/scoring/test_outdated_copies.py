"""The lag from which a straggler's copy is left out of the average model."""

import pytest

from dsgd_bench.trial.scoring.outdated_copies import current_copies


@pytest.mark.parametrize(
    ("steps", "allowed_seconds"),
    [(10, 50.0), (20, 25.0), (50, 10.0), (1000, 10.0)],
)
def test_copy_may_lag_by_five_steps_or_a_tenth_whichever_is_longer(
    steps, allowed_seconds
):
    times = [100.0, 101.0 - allowed_seconds, 99.0 - allowed_seconds]
    assert current_copies(times, [steps, 2, 1]).tolist() == [True, True, False]


def test_copy_with_the_most_steps_is_current_at_any_age():
    assert current_copies([100.0, 1.0], [1000, 1000]).all()
