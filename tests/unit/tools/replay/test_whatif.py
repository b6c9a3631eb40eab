"""What-if scenarios and attribution of a run's time."""

from pathlib import Path

import pytest
from msgspec import structs

from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.trial import AlgorithmSpec, SlowdownSpec, SlowLinksSpec
from dsgd_bench.tools.replay import whatif
from dsgd_bench.tools.replay.recorded_run import RecordedRun
from dsgd_bench.tools.replay.whatif import analyze_run, permit_plugins
from tests.support.runs.replay_runs import make_trial, simulate_trial


@pytest.mark.parametrize("kind", ["allreduce", "allreduce-compressed"])
@pytest.mark.slow
def test_straggler_is_the_largest_cause_and_is_waited_for_most(
    kind: str, tmp_path: Path
) -> None:
    results = analyze_run(
        simulate_trial(tmp_path, make_trial(kind)), without_slow=(1,), network_speedup=2
    )
    assert results.causes[0].name.startswith("rank 1, ")
    assert results.causes[0].seconds > 0.6 * results.replayed
    assert results.waited.index(max(w or 0.0 for w in results.waited)) == 1
    requested = results.scenarios["rank 1 not slow, network 2x faster"]
    assert requested < results.scenarios["no slowdown"] < results.replayed


@pytest.mark.parametrize("times", [0.0, -1.0, float("nan")])
def test_rejects_invalid_network_speedup(times: float, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"--faster-network is .* must be above 0"):
        analyze_run(tmp_path / "trace.h5", network_speedup=times)


def test_rejects_a_server_rank_as_straggler(tmp_path: Path) -> None:
    path = simulate_trial(tmp_path, make_trial("asgd"))
    with pytest.raises(ConfigError, match=r"rank 5, which is not a worker .* 0 to 4"):
        analyze_run(path, without_slow=(5,))


def test_replays_a_single_rank(tmp_path: Path) -> None:
    alone = structs.replace(make_trial("allreduce", SlowdownSpec()), ranks=1)
    results = analyze_run(simulate_trial(tmp_path, alone))
    assert results.error == pytest.approx(0.0, abs=0.01)
    assert results.recorded.slowdowns == [1.0]


def test_rejects_a_plugin_whose_source_is_not_in_the_trace(results):
    trace = results.recorded.trace
    permit_plugins(trace, run_plugins=False)  # a built-in algorithm needs no permission
    trace.trial = structs.replace(trace.trial, algorithm=AlgorithmSpec("mine@0123abcd"))
    with pytest.raises(ConfigError, match="lacks the source of the plug-in mine@"):
        permit_plugins(trace, run_plugins=True)


@pytest.mark.parametrize("is_fitted", [False, True])
def test_a_throttle_has_no_cost_beside_a_network_fitted_to_it(is_fitted, tmp_path):
    throttle = SlowdownSpec(links=SlowLinksSpec(bandwidth=1e6))
    recorded = RecordedRun(simulate_trial(tmp_path, make_trial("allreduce", throttle)))
    causes = dict(whatif._candidate_causes(recorded, is_fitted=is_fitted))
    assert ("slow all links 1 Mbit/s" in causes) != is_fitted
