"""The timing of probes with chosen steps."""

import pytest
from msgspec import structs

from dsgd_bench.analysis import probe_timing
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.trial import BudgetSpec
from tests.support.runs import synthetic


@pytest.fixture
def read_probe(monkeypatch, tmp_path):
    """Return a function that reads a probe whose last steps take these seconds."""

    def read(seconds, fabric="mpi"):
        trace = synthetic.make_trace(synthetic.make_trial("sgp", ranks=2, seconds=0.3))
        trace.trial = structs.replace(trace.trial, budget=BudgetSpec(steps=12))
        trace.fabric = fabric
        trace["duration"][:, 12 - len(seconds) : 12] = seconds
        trace["compute"][:], trace["update"][:] = 0.5, 0.125
        monkeypatch.setattr(probe_timing, "open_trace", lambda _: trace)
        return probe_timing.read_probe(TrialFolder(tmp_path))

    return read


def test_a_timing_is_the_mean_of_the_last_eight_steps(read_probe):
    timing = read_probe([1.9, 1.8, *[1.0] * 7]).timing
    assert (timing.step, timing.gradient, timing.update) == pytest.approx(
        (1.1, 0.5, 0.125)
    )
    assert timing.group == 0


@pytest.mark.parametrize(
    ("seconds", "fabric", "step"),
    [
        ([*[1.0] * 7, 1.99], "mpi", None),
        ([*[1.0] * 7, 2.01], "mpi", 1.0),
        ([*[1.0] * 7, 9.0], "virtual", None),
        ([*[1.0] * 4, *[1.4] * 3, 2.1], "mpi", None),  # 9.9 % above the others' mean
        ([*[1.0] * 4, *[1.4] * 3, 2.12], "mpi", 8.2 / 7),
    ],
)
def test_a_stall_takes_twice_the_median_and_adds_a_tenth(
    read_probe, seconds, fabric, step
):
    probe = read_probe(seconds, fabric)
    assert probe.has_stalled == (step is not None)
    assert probe.timing.step == pytest.approx(step or sum(seconds) / 8)


def test_a_stall_is_relative_to_the_usual_step(read_probe):
    assert read_probe([*[0.1] * 7, 0.3]).timing.step == pytest.approx(0.1)
