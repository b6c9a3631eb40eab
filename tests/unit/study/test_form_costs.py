"""The choice among a row's forms, on both sides of the point where their costs cross.

Without searches, k batches in a step are assumed to need k^0.3 times the samples.
"""

import math

import pytest
from msgspec import structs

from dsgd_bench.analysis.probe_checks import Timing
from dsgd_bench.config import read_study
from dsgd_bench.config.cells import form_choice, open_forms
from dsgd_bench.spec.trial import SlowdownSpec
from dsgd_bench.study import form_probes, node_choice
from tests.support.runs import synthetic

STUDY = {
    "study": {"ranks": 4, "budget": {"steps": 6}},
    "problem": {"kind": "mlp", "data": "digits", "hidden": [8], "batch": 4},
    "measure": {"target": {"loss": 2.3}},
    "compute": {"mode": "emulated", "seconds": 0.004, "parameters": 100_000},
    "algorithm": [{"kind": ["allreduce", "osgp", "adpsgd"]}],
    "forms": {"probe": True},
}


@pytest.fixture(scope="module")
def open_trials():
    return {trial.cell.row: trial for trial in read_study(STUDY).trials}


def choose_accumulation(trial, timings):
    """Return the best accumulation, given the probe of each in 32 bits."""
    choice = structs.replace(trial.choice, widths=("float32",))
    by_form = {(count, "float32"): timing for count, timing in timings.items()}
    return form_probes.rank_forms(trial, choice, by_form)[0].compute.accumulation


@pytest.mark.parametrize(
    ("kind", "step", "accumulation"),
    [
        # 1 + t = 2^0.3 (1 + t / 2) at t = 0.601, and likewise 2 and 4 cross at 1.202.
        ("allreduce", 1.59, 1),
        ("allreduce", 1.61, 2),
        ("allreduce", 2.19, 2),
        ("allreduce", 2.21, 4),
        # A hidden transfer t costs as much as two batches at t = 2^0.3 = 1.231.
        ("osgp", 1.22, 1),
        ("osgp", 1.24, 2),
    ],
)
def test_accumulation_pays_from_the_step_at_which_the_costs_cross(
    open_trials, kind, step, accumulation
):
    timing = Timing(0.1 * step, gradient=0.1, update=0.0, all_reduce=None)
    assert choose_accumulation(open_trials[kind], {1: timing}) == accumulation


@pytest.mark.parametrize(("step", "accumulation"), [(6.4, 4), (6.6, 2)])
def test_a_form_that_was_probed_itself_keeps_its_own_time(
    open_trials, step, accumulation
):
    """Two batches cost 2^0.3 4 / 2, and so do four in a step of 6.50."""
    timings = {1: Timing(3.0, 1.0, 0.0, None), 4: Timing(step, 4.0, 0.0, None)}
    assert choose_accumulation(open_trials["allreduce"], timings) == accumulation


@pytest.mark.parametrize(("kind", "accumulation"), [("allreduce", 1), ("adpsgd", 4)])
def test_a_straggler_hides_the_transfers_only_of_those_who_wait_for_it(
    open_trials, kind, accumulation
):
    straggler = SlowdownSpec(kind="constant", ranks=(0,), factor=10.0)
    trial = structs.replace(open_trials[kind], slowdown=straggler)
    assert choose_accumulation(trial, {1: Timing(4.0, 1.0, 0.0, None)}) == accumulation


def test_a_probe_has_its_form_but_neither_the_slowdown_nor_the_seed(open_trials):
    trial = open_trials["allreduce"]
    probe = open_forms.build_probe(trial, 2, "bfloat16")
    assert (probe.compute.accumulation, probe.form[1]) == (2, "bfloat16")
    assert probe.budget.steps == 12
    straggler = SlowdownSpec(kind="constant", ranks=(0,), factor=10.0)
    other = structs.replace(trial, seed=5, repeat=2, slowdown=straggler)
    assert open_forms.build_probe(other, 2, "bfloat16") == probe


@pytest.mark.parametrize(
    ("slow_ranks", "factor", "samples"),
    [
        ((0,), 1.0, 32),
        ((0,), 5.0, 40),  # 8 and three times 40
        ((0, 1), 3.0, 48),  # twice 16 and twice 48
        ((0,), 10.0, 42),  # a fifth sample would take 50
        ((0,), 100.0, 100),  # every rank takes at least one
    ],
)
def test_a_balanced_step_divides_128_samples_by_speed(slow_ranks, factor, samples):
    trial = synthetic.make_trial("allreduce-balanced", factor=factor)
    slowdown = structs.replace(trial.slowdown, ranks=slow_ranks)
    step = form_choice.predict_balanced_step(structs.replace(trial, slowdown=slowdown))
    assert step == pytest.approx(samples / 32)


@pytest.fixture(scope="module")
def node_forms():
    """Return SGP's trials with a worker per rank and with one per node."""
    changes = {"study.ranks": 4, "axes.algorithms": ["sgp"], "axes.slowdowns": ["none"]}
    changes |= {"network.preset": "ethernet-10", "network.ranks_per_node": 2}
    trials = [
        x for x in read_study("sweep", changes).trials if x.algorithm.kind == "sgp"
    ]
    return sorted(trials, key=lambda trial: trial.ranks_per_worker)


@pytest.mark.parametrize(
    ("costs", "losers"),
    [((2.0, 2.59), []), ((2.0, 2.61), [1]), ((2.59, 2.0), []), ((2.61, 2.0), [0])],
)
def test_a_group_size_is_omitted_if_it_is_30_percent_slower(node_forms, costs, losers):
    predicted = dict(enumerate(zip(node_forms, costs, strict=True)))
    assert list(node_choice.find_losers(predicted)) == losers


def test_no_group_size_is_omitted_on_an_unreliable_prediction(node_forms):
    flat, grouped = node_forms
    assert not node_choice.find_losers({0: (flat, 1.0), 1: (grouped, math.inf)})
    delays = SlowdownSpec(kind="transient", factor=3.0, probability=0.25)
    flat, grouped = (structs.replace(trial, slowdown=delays) for trial in node_forms)
    assert not node_choice.find_losers({0: (flat, 1.0), 1: (grouped, 9.0)})
