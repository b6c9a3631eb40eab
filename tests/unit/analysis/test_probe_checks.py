"""The timing and the faults of probes with chosen steps and placements."""

import pytest
from msgspec import structs

from dsgd_bench.analysis import probe_checks
from dsgd_bench.analysis.unlike_jobs import GRADIENT, MESSAGE, SlowerJob
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.trial import BudgetSpec
from tests.support.runs import synthetic
from tests.support.runs.known_runs import change, disturb
from tests.support.runs.report_verdicts import make_runs


@pytest.fixture
def read_probe(monkeypatch, tmp_path):
    """Return a function that reads a probe whose last steps take these seconds."""

    def read(seconds, fabric="mpi"):
        trace = synthetic.make_trace(synthetic.make_trial("sgp", ranks=2, seconds=0.3))
        trace.trial = structs.replace(trace.trial, budget=BudgetSpec(steps=12))
        trace.fabric = fabric
        trace["duration"][:, 12 - len(seconds) : 12] = seconds
        trace["compute"][:], trace["update"][:] = 0.5, 0.125
        monkeypatch.setattr(probe_checks, "open_trace", lambda _: trace)
        return probe_checks.read_probe(TrialFolder(tmp_path))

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


@pytest.mark.parametrize(
    ("alter", "stalls", "fraction"),
    [
        (list, [False], None),
        (list, [True], 0.0),
        (list, [True, True], None),  # the second attempt omits its stalled steps
        (lambda runs: change(runs, "trial", nodes=2), [False], 0.0),
        (lambda runs: change(runs, provenance={"transport": "mpi"}), [False], 0.0),
        (lambda runs: disturb(runs, 0.25), [False], 0.75),
    ],
    ids=["sound", "stalled", "repeated", "nodes", "transport", "disturbed"],
)
def test_only_a_disturbance_bounds_the_effect_of_a_fault(alter, stalls, fraction):
    runs = make_runs("allreduce", 1.0)
    attempts = [probe_checks.Probe(*alter(runs), None, stalled) for stalled in stalls]
    fault = probe_checks._find_fault(None, attempts, *runs)
    assert (fault and fault.time_fraction) == fraction


def test_a_stall_is_relative_to_the_usual_step(read_probe):
    assert read_probe([*[0.1] * 7, 0.3]).timing.step == pytest.approx(0.1)


@pytest.mark.parametrize(
    ("operation", "hosts", "is_unlike"),
    [
        (GRADIENT, ("a",), False),
        (GRADIENT, ("a", "b", "c"), True),
        (MESSAGE, ("a",), True),
    ],
)
def test_slower_gradients_on_the_same_hosts_are_not_unlike_hardware(
    operation, hosts, is_unlike, monkeypatch
):
    slower = SlowerJob((), hosts, ("a", "b"), operation, 2.0)
    monkeypatch.setattr(probe_checks, "find_slower_jobs", lambda _: [slower])
    assert probe_checks.has_unlike_hardware(None, None) == is_unlike
