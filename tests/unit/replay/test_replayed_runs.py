"""Replay: the predicted time matches the run, with and without its straggler.

The runs are simulated, so the ground truth is known.
"""

from pathlib import Path

import h5py
import numpy as np
import pytest
from msgspec import structs

from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError, TraceError
from dsgd_bench.replay.engine import fit_network, replay_run, scale_network
from dsgd_bench.replay.recorded_run import (
    STEP_VARIABLES,
    RecordedRun,
    ReplayScenario,
    seconds_per_epoch,
)
from dsgd_bench.replay.whatif import analyze_run
from dsgd_bench.spec.network import preset
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    BudgetSpec,
    ComputeSpec,
    MeasureSpec,
    ProblemSpec,
    SlowdownSpec,
    Study,
    Trial,
)
from dsgd_bench.study import simulation
from dsgd_bench.study.progress import SilentDisplay
from dsgd_bench.trial.gradient_time import ReplayedTimes

KINDS = [
    *("allreduce", "adpsgd", "asgd"),
    *(pytest.param(kind, marks=pytest.mark.slow) for kind in ("dpsgd", "sgp")),
]
SLOW = SlowdownSpec("constant", (1,), 4.0, mode="added")


def trial(kind: str, slowdown: SlowdownSpec = SLOW) -> Trial:
    return Trial(
        ranks=6,
        algorithm=AlgorithmSpec(kind),
        problem=ProblemSpec(
            "quadratic", batch=1, settings={"dimension": 1000, "samples": 600}
        ),
        compute=ComputeSpec("emulated", 0.002, "lognormal", 0.1),
        slowdown=slowdown,
        budget=BudgetSpec(samples=600),
        measure=MeasureSpec(snapshots=3),
        network=preset("ethernet-10"),
    )


def simulated(folder: Path, which: Trial) -> Path:
    """Simulate a trial and return the location of its trace."""
    study = Study("virtual", folder, (which,))
    assert not simulation.simulate_study(study, folder, SilentDisplay()).failed
    return folder / "virtual" / trial_id(which) / "trace.h5"


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.slow
def test_a_replay_with_nothing_changed_takes_as_long_as_the_run(
    kind: str, tmp_path: Path
) -> None:
    record = RecordedRun(simulated(tmp_path, trial(kind)))
    again = seconds_per_epoch(replay_run(record, fit_network(record), ReplayScenario()))
    # a different waiting order shifts the end by up to two gradient times
    assert again == pytest.approx(record.epoch_seconds, rel=0.02)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.slow
def test_a_replay_without_the_slow_rank_takes_as_long_as_a_run_without_it(
    kind: str, tmp_path: Path
) -> None:
    record = RecordedRun(simulated(tmp_path, trial(kind)))
    even = RecordedRun(simulated(tmp_path, trial(kind, SlowdownSpec())))
    assert record.epoch_seconds > 1.1 * even.epoch_seconds
    mended = seconds_per_epoch(
        replay_run(record, fit_network(record), ReplayScenario(frozenset({1})))
    )
    assert mended == pytest.approx(even.epoch_seconds, rel=0.02)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.slow
def test_a_replay_over_a_faster_network_takes_as_long_as_a_run_over_it(
    kind: str, tmp_path: Path
) -> None:
    slow = scale_network(preset("ethernet-10"), 0.1)
    record = RecordedRun(
        simulated(tmp_path, structs.replace(trial(kind), network=slow))
    )
    quick = RecordedRun(simulated(tmp_path, trial(kind)))
    found = seconds_per_epoch(replay_run(record, slow, ReplayScenario(network=10.0)))
    assert found == pytest.approx(quick.epoch_seconds, rel=0.02)


def test_a_rank_that_is_slow_by_itself_is_found_and_mended(tmp_path: Path) -> None:
    path = simulated(tmp_path, trial("allreduce"))
    with h5py.File(path, "r+") as file:
        file["compute"][1] += file["injected"][1]
        file["injected"][1] = 0.0
    record = RecordedRun(path)
    assert record.slowdowns[1] == pytest.approx(4.0, rel=0.05)
    assert max(np.delete(record.slowdowns, 1)) < 1.05
    even = RecordedRun(simulated(tmp_path, trial("allreduce", SlowdownSpec())))
    mended = seconds_per_epoch(
        replay_run(record, fit_network(record), ReplayScenario(frozenset({1})))
    )
    assert mended == pytest.approx(even.epoch_seconds, rel=0.03)


@pytest.mark.parametrize("kind", ["allreduce", "allreduce-compressed"])
@pytest.mark.slow
def test_the_slow_rank_costs_most_and_is_the_one_that_is_waited_for(
    kind: str, tmp_path: Path
) -> None:
    answers = analyze_run(
        simulated(tmp_path, trial(kind)), without_slow=(1,), network_speedup=2
    )
    assert answers.causes[0].name.startswith("rank 1, ")
    assert answers.causes[0].seconds > 0.6 * answers.replayed
    assert answers.waited.index(max(w or 0.0 for w in answers.waited)) == 1
    asked = answers.scenarios["rank 1 not slow, network 2x faster"]
    assert asked < answers.scenarios["no slowdown"] < answers.replayed


def test_a_network_is_fitted_to_what_moving_took(tmp_path: Path) -> None:
    """A measured run needs this, because its trial specifies no network."""
    path = simulated(tmp_path, trial("dpsgd"))
    record = RecordedRun(path)
    record.trace.trial = structs.replace(record.trace.trial, network=None)
    found = fit_network(record)
    truth = preset("ethernet-10")
    assert found.inter_node.latency == pytest.approx(truth.inter_node.latency, rel=0.05)


def test_more_steps_than_were_measured_begin_again() -> None:
    times = ReplayedTimes(np.array([1.0, 2.0, 3.0]))
    assert [times.seconds(k) for k in range(5)] == [1.0, 2.0, 3.0, 1.0, 2.0]


@pytest.mark.parametrize("times", [0.0, -1.0, float("nan")])
def test_a_network_that_cannot_be_is_refused(times: float, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"--faster-network is .* must be above 0"):
        analyze_run(tmp_path / "trace.h5", network_speedup=times)


def test_a_server_is_no_worker(tmp_path: Path) -> None:
    path = simulated(tmp_path, trial("asgd"))
    with pytest.raises(ConfigError, match=r"rank 5, which is not a worker .* 0 to 4"):
        analyze_run(path, without_slow=(5,))


def test_a_trace_without_columns_is_refused_by_their_names(tmp_path: Path) -> None:
    path = simulated(tmp_path, trial("allreduce"))
    with h5py.File(path, "r+") as file:
        del file["injected"], file["update"]
    with pytest.raises(TraceError, match="lacks injected, update, which a replay"):
        analyze_run(path)


@pytest.mark.parametrize("value", [np.nan, np.inf, 1e308, -1.0])
@pytest.mark.slow
def test_an_impossible_number_is_refused_by_its_name(
    value: float, tmp_path: Path
) -> None:
    path = simulated(tmp_path, trial("allreduce"))
    undamaged = path.read_bytes()
    for name in {*STEP_VARIABLES, "elapsed", "samples_done", "serves"} - {"waited_for"}:
        path.write_bytes(undamaged)
        with h5py.File(path, "r+") as file:
            file[name][(0,) * file[name].ndim] = value
        with pytest.raises(TraceError, match=f" in {name}, but must have"):
            analyze_run(path)


def test_the_trace_of_a_crash_is_refused(tmp_path: Path) -> None:
    path = simulated(tmp_path, trial("allreduce"))
    with h5py.File(path, "r+") as file:
        file.attrs["dsgd_status"] = "crashed"
    with pytest.raises(TraceError, match="a crashed run"):
        analyze_run(path)


def test_a_run_of_one_rank_is_replayed(tmp_path: Path) -> None:
    alone = structs.replace(trial("allreduce", SlowdownSpec()), ranks=1)
    answers = analyze_run(simulated(tmp_path, alone))
    assert answers.error == pytest.approx(0.0, abs=0.01)
    assert answers.recorded.slowdowns == [1.0]
