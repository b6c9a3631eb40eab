"""The RMA progress preflight, with scripted timings in place of MPI."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric import preflight
from dsgd_bench.fabric.preflight import OperationProgress, PairProgress
from dsgd_bench.fabric.virtual.fabric import World


@pytest.fixture
def fabric(monkeypatch):
    """Return three ranks on two nodes, where inter-node RMA needs a progress thread."""
    fabric = SimpleNamespace(
        kind="mpi", progress_running=False, nodes=lambda: ["a", "a", "b"]
    )
    fabric.start_progress = lambda: setattr(fabric, "progress_running", True)

    def measure_pair(_, origin, target):
        if target == 2 and not fabric.progress_running:
            return PairProgress(origin, target, {"put": OperationProgress(1, "waits")})
        return PairProgress(origin, target, {"put": OperationProgress(0, "passive")})

    monkeypatch.setattr(preflight, "_measure_pair", measure_pair)
    monkeypatch.setattr(preflight, "check_transfers", Mock())
    return fabric


@pytest.mark.parametrize(
    ("mode", "thread", "verdict"),
    [
        ("auto", True, "with-thread"),
        ("thread", True, "passive"),
        ("none", False, "waits"),
    ],
)
def test_mode_controls_the_progress_thread(fabric, mode, thread, verdict):
    result = preflight.preflight(fabric, mode)
    preflight.check_transfers.assert_called_once_with(fabric)
    assert result.thread is thread
    assert result.pairs["same_node"].operations["put"].verdict == "passive"
    assert result.pairs["other_node"].operations["put"].verdict == verdict


def test_rejects_unknown_mode(fabric):
    with pytest.raises(ConfigError, match=r"machine\.progress is 'always'"):
        preflight.preflight(fabric, "always")


def test_simulation_measures_nothing():
    for result in World(2).run(preflight.preflight):
        assert not result.thread
        assert not result.pairs


@pytest.mark.parametrize("blocked", [None, 0, 3])
def test_operations_are_timed_apart_unless_all_are_fast(monkeypatch, blocked):
    """A blocked operation hides the later ones, so one phase must not decide then."""
    clock, durations = (
        [0.0],
        [preflight.BUSY_SECONDS * (k == blocked) for k in range(4)],
    )
    operations = {
        k: lambda seconds=seconds: clock.append(clock[-1] + seconds)
        for k, seconds in enumerate(durations)
    }
    fabric = Mock(rank=0, now=lambda: clock[-1], gather=lambda value: [value])
    monkeypatch.setattr(preflight, "_rma_operations", lambda *_: operations)
    result = preflight._measure_pair(fabric, 0, 1)
    verdicts = [each.verdict for each in result.operations.values()]
    assert verdicts == ["waits" if k == blocked else "passive" for k in range(4)]
    assert (fabric.pause.call_count == 1) == (blocked is None)
