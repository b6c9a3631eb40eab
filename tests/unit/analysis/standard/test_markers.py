"""The status of a trial, given the statistics of each gradient."""

import numpy as np
import pytest

from dsgd_bench.analysis.standard.markers import judge_series

WORKERS, ROUNDS = 4, 36
RISING = np.repeat(np.arange(ROUNDS, dtype=float), WORKERS)
STEADY = np.full(WORKERS * ROUNDS, 20.0)


@pytest.mark.parametrize(
    ("unseen", "spread", "status"),
    [
        (STEADY, STEADY, "valid"),
        (3 * RISING, 0 * STEADY, "drifting"),
        (STEADY, RISING, "drifting"),
        (np.minimum(3 * RISING, 30), np.minimum(RISING, 10), "valid"),
        (np.where(RISING < 30, 20.0, 60.0), STEADY, "valid"),
    ],
    ids=["steady", "sums lag", "models drift", "settles", "one disturbance"],
)
def test_only_lasting_growth_is_invalid(unseen, spread, status):
    assert judge_series(unseen, spread, workers=WORKERS).status == status


def test_the_first_third_and_an_incomplete_round_do_not_count():
    unseen = np.append(np.where(RISING < ROUNDS / 3, 0.0, 7.0), 100.0)
    found = judge_series(unseen, unseen / 2, workers=WORKERS)
    assert (found.unseen, found.spread, found.rounds) == (7.0, 3.5, ROUNDS)


@pytest.mark.parametrize(("workers", "needed"), [(2, 9), (16, 12), (1024, 30)])
def test_a_trial_needs_three_times_the_steps_that_gossip_takes(workers, needed):
    def status(rounds):
        values = np.ones(workers * rounds)
        return judge_series(values, values, workers=workers).status

    assert (status(0), status(needed - 1), status(needed)) == (
        "short",
        "short",
        "valid",
    )
