"""Tracing overhead and timer errors of ``bench recording``."""

import numpy as np
import pytest

from dsgd_bench.fabric.columns import TIME_CATEGORIES
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.tools.bench.recording import (
    RecordingOptions,
    TimestampingLedger,
    benchmark_recording,
    compute_timer_errors,
)
from tests.support.benchmark_output import parse_foms


def three_steps(spans, duration):
    """Return columns of three equal steps, and timestamps that match 1 s per step."""
    columns = {name: np.zeros(3) for name in TIME_CATEGORIES}
    columns["compute"] += spans
    columns["duration"] = np.full(3, duration)
    ends = np.arange(4.0)
    return columns, np.stack([ends - 1e-3, ends + 1e-3], axis=1)


def test_consistent_timers_have_no_error():
    assert compute_timer_errors(*three_steps(0.9, 1.0)).max() == 0.0


def test_time_counted_twice_is_an_error():
    np.testing.assert_allclose(compute_timer_errors(*three_steps(1.1, 1.0)), 0.1)


@pytest.mark.parametrize(
    ("duration", "gap"), [(0.898, 0.1 / 0.898), (1.102, 0.1 / 1.102)]
)
def test_duration_outside_the_timestamps_is_an_error(duration, gap):
    np.testing.assert_allclose(compute_timer_errors(*three_steps(0.5, duration)), gap)


def test_untraced_step_is_counted_but_not_stored():
    clock = iter(np.arange(100.0))
    ledger = TimestampingLedger(lambda: next(clock), recorded=False)
    ledger.open()
    ledger.close_step(loss=0.0, samples=1)
    assert (ledger.steps, ledger.rows, len(ledger.stamps)) == (1, [], 2)


@pytest.mark.parametrize("ranks", [1, 2])
def test_tracing_has_no_overhead_in_virtual_time(ranks, tmp_path, capsys):
    options = RecordingOptions(
        iterations=2, warm_up=0, steps=10, folder=tmp_path, argv=("-i", "2")
    )
    World(ranks).run(lambda fabric: benchmark_recording(fabric, options))
    lines = capsys.readouterr().out.splitlines()
    foms = parse_foms(lines)
    assert abs(foms["recording_share"][0]) < 0.01
    assert foms["span_gap"][0] < 1e-6
    assert lines[0].startswith("# dsgd-bench recording")
    assert lines[-1] == "dsgd-bench bench recording -i 2"
    assert not list(tmp_path.iterdir()), "the shards are temporary"
