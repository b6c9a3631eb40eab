"""Bar chart of a replay."""

import pytest

from dsgd_bench.tools.replay.figure import _draw_bars


@pytest.mark.slow
def test_draws_a_bar_for_the_run_the_replay_and_each_scenario(results):
    (axes,) = _draw_bars(results).axes
    widths = [bar.get_width() / results.replayed for bar in axes.containers[0]]
    assert widths == pytest.approx([1.0, 1.0, 0.5])
