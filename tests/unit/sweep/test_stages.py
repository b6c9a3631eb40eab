"""The loop that drives a stage, and the sharing of batches."""

import math

from dsgd_bench.sweep.stages import Batch, Purpose, Run, drive, together


def double(*values):
    """A stage with one batch for each value, whose trials and runs are numbers."""
    received = []
    for value in values:
        received += yield Batch(Purpose.RACE, [value], notes=[f"note {value}"])
    return received


def test_stages_share_their_batches_and_get_their_own_runs():
    batches = []

    def obtain(batch):
        batches.append((batch.trials, batch.notes))
        return [2 * value for value in batch.trials]

    stages = double(1), double(), double(2, 3, 4), double(5, 6)
    assert drive(together(stages), obtain) == [[2], [], [4, 6, 8], [10, 12]]
    assert [trials for trials, _ in batches] == [[1, 2, 5], [3, 6], [4]]
    assert batches[1][1] == ["note 3", "note 6"]


def test_a_stage_ends_at_the_first_batch_without_runs():
    asked = []
    assert drive(double(1, 2), asked.append) is None
    assert len(asked) == 1


def test_a_run_that_diverges_late_has_no_earlier_loss():
    curve = [(0, 4.0), (100, 2.0), (200, 1.0)]
    assert Run(curve=curve).find_loss(50) == 3.0
    assert Run(curve=[*curve, (300, math.inf)]).find_loss(50) == math.inf
