"""The heat map of blocked time, and its data."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench.analysis.metrics.blocked_time import TIME_SLICES, BlockedMap
from dsgd_bench.report.figures import blocked_time
from tests.support.runs import synthetic
from tests.support.runs.report_figures import FACTOR, KINDS


def test_blocked_time_equals_waiting_plus_transfer():
    toy = synthetic.make_trace(synthetic.make_trial("allreduce", factor=FACTOR))
    result = BlockedMap.of(toy)
    step = float(toy["duration"][0, 0])
    waits = (FACTOR - 1.0) * synthetic.COMPUTE_SECONDS
    slow, fast = (
        synthetic.TRANSFER_SECONDS / step,
        (waits + synthetic.TRANSFER_SECONDS) / step,
    )
    assert result.shares.shape == (4, TIME_SLICES)
    assert result.until == pytest.approx(step * toy["steps_done"][0])
    assert result.shares[0] == pytest.approx(slow)
    assert result.shares[1:] == pytest.approx(fast)


def test_finished_worker_is_not_counted_as_blocked():
    toy = synthetic.make_trace(synthetic.make_trial("adpsgd"))
    half = toy["start"].shape[1] // 2
    toy.arrays["duration"][1, half:] = np.nan
    shares = BlockedMap.of(toy).shares
    gone = np.isnan(shares)
    assert not gone[[0, 2, 3]].any()
    assert gone[1].sum() == pytest.approx(TIME_SLICES / 2, abs=1)


def test_run_without_steps_has_no_time_slices():
    toy = synthetic.make_trace(synthetic.make_trial())
    toy.arrays["duration"][:] = np.nan
    assert BlockedMap.of(toy).shares.size == 0


def test_one_stripe_per_algorithm_and_slowdown(studies):
    drawn: Any = blocked_time.plot_blocked_time(studies[0].configs)
    panels = [axes for axes in drawn.axes if axes.images]
    titles = [axes.get_title() for axes in panels]
    assert titles == ["no slowdown", "one rank 10\N{MULTIPLICATION SIGN} slower"]
    assert [len(axes.images) for axes in panels] == [len(KINDS)] * 2
    assert blocked_time.has_data(studies[0].configs)
