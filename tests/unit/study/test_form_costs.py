"""The choice among a row's forms, on both sides of the point where their costs cross.

Without searches, k batches in a step are assumed to need k^0.3 times the samples.
"""

import math
from types import SimpleNamespace

import pytest
from msgspec import structs

from dsgd_bench.analysis.probe_checks import Timing
from dsgd_bench.config import read_study
from dsgd_bench.config.cells import form_choice, open_forms
from dsgd_bench.config.cells.protocols import Search
from dsgd_bench.config.identity import trial_id
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.contenders import RateSearch
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    FormChoice,
    ProblemSpec,
    SlowdownSpec,
    SlowLinksSpec,
    Study,
)
from dsgd_bench.study import contender_rounds, form_probes, node_choice
from dsgd_bench.study.reuse import stored_probes
from dsgd_bench.study.step_prediction import predict_step
from tests.support.runs import synthetic
from tests.support.runs.known_runs import change
from tests.support.runs.report_verdicts import make_runs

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
    assert trial_id(open_forms.build_probe(other, 2, "bfloat16")) == trial_id(probe)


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


class KnownProbes:
    """A `StoredProbes` whose gradients take 1 s; `time_step` gives a probe's step."""

    def __init__(self, time_step):
        self.due, self.ended, self._time_step = {}, {}, time_step

    def record_round(self, _failed):
        self.ended |= self.due
        self.due = {}

    def check(self, probes):
        due = {trial_id(x): x for x in probes if trial_id(x) not in self.ended}
        self.due |= due
        return not due

    def read_timing(self, probe):
        gradient = probe.compute.accumulation
        return Timing(self._time_step(probe), gradient, 0.0, None, epoch_samples=1000)

    def does_not_fit(self, _probe):
        return False

    def discard_faulty(self, _probes):
        pass


@pytest.fixture
def choose_forms(tmp_path, monkeypatch):
    """Return a function that gives the trials that train, and the probed forms."""

    def choose(trials, time_step):
        probes = KnownProbes(time_step)
        monkeypatch.setattr(stored_probes, "StoredProbes", lambda *_: probes)
        outcome = SimpleNamespace(failed=[], stopped=[], locked=[])
        study = Study("toy", tmp_path, tuple(trials))
        chosen, _ = form_probes.choose_forms(
            study, Machine(), tmp_path, lambda *_: outcome
        )
        return chosen.trials, list(map(describe, probes.ended.values()))

    return choose


def describe(trial):
    return trial.compute.accumulation, trial.form[1]


@pytest.mark.parametrize(("penalty", "probed"), [(0, [1, 4]), (9, [1, 4, 2])])
def test_the_cheapest_form_is_probed_until_it_is_a_measured_one(
    open_trials, choose_forms, penalty, probed
):
    def time_step(probe):
        count, width = describe(probe)
        return count + (8 if width == "float32" else 4) + (penalty if count == 4 else 0)

    (chosen,), probes = choose_forms([open_trials["allreduce"]], time_step)
    assert probes == [(1, "float32"), *((count, "bfloat16") for count in probed)]
    assert describe(chosen) == probes[-1]


@pytest.mark.parametrize(
    ("kind", "settings", "samples", "seconds"),
    [
        ("allreduce", {}, 16, 5 + 0.5),
        ("adpsgd", {}, 16, 4 / (3 / 1.5 + 1 / 5.5)),
        ("allreduce-balanced", {}, 16, 5 / 4 + 0.5),  # 1, 5, 5 and 5 samples
        ("allreduce-balanced", {"drop_stragglers": True}, 12, 1 + 0.5),
    ],
)
def test_a_contender_is_predicted_from_its_undisturbed_probe(
    open_trials, choose_forms, kind, settings, samples, seconds
):
    """Four ranks have batches of 4, and one of them is five times slower."""
    trial = open_trials["allreduce"]
    form = {"options": trial.choice.options[:1], "widths": ("float32",)}
    trial = structs.replace(
        trial,
        algorithm=AlgorithmSpec(kind, settings),
        compute=structs.replace(trial.compute, keep_batch=True),
        slowdown=SlowdownSpec(kind="constant", ranks=(0,), factor=5.0),
        choice=structs.replace(trial.choice, role="required", **form),
    )
    (chosen,), _ = choose_forms([trial], lambda _: 1.5)
    prediction = chosen.choice.prediction
    assert prediction.throughput == pytest.approx(samples / seconds, rel=1e-4)
    assert prediction.seconds == pytest.approx(1000 * seconds / samples, rel=1e-4)


@pytest.mark.parametrize(
    ("kind", "transfer", "cost"),
    [
        ("sgp", 3.0, 2 + 3),
        ("osgp", 3.0, 3),
        ("osgp", 1.0, 2),
        ("allreduce", 3.0, 2 + 1.5 * 3),  # a ring of four sends 2 (4 - 1) / 4 models
        ("allreduce-bucketed", 3.0, 1 + 1.5 * 3 + 1 / 8),
        ("allreduce-bucketed", 0.5, 2),
    ],
)
def test_on_known_links_a_form_costs_its_step_times_its_steps(kind, transfer, cost):
    """A step has two gradients, and a model takes `transfer` gradient times."""
    trial = synthetic.make_trial(
        kind, settings={"buckets": 8} if "bucket" in kind else {}
    )
    links = SlowLinksSpec(bandwidth=32 * 10**6 / (transfer * trial.compute.seconds))
    trial = structs.replace(
        trial,
        compute=structs.replace(trial.compute, parameters=10**6, accumulation=2),
        slowdown=SlowdownSpec(links=links),
    )
    predicted, _ = form_choice._predict_cost(trial, None, ())
    assert predicted == pytest.approx(2**0.3 * cost / 2)


@pytest.mark.parametrize(
    ("kind", "ranks", "epochs"),
    [("sgp", 2, 10), ("sgp", 12, 30), ("dasgd", 8, 20), ("dasgd", 9, math.inf)],
)
def test_a_batch_beyond_the_search_needs_as_many_steps(kind, ranks, epochs):
    """An algorithm that loses messages is predicted only up to twice the batch."""
    search = Search(kind, 4, 1, 0.0, 1.0, 0.0, 99, 10, 0.0, False, *[0] * 5)
    trial = synthetic.make_trial(kind, ranks=ranks)
    assert form_choice.predict_samples(trial, None, [search]) == epochs


@pytest.mark.parametrize(
    ("epochs", "seconds", "product"),
    [
        ((4.0, 16.0), 4.0, 8 * 32 * 4),
        ((4.0, None), 4.0, 8 * 26 * 4),  # a miss counts as 1.3 times the budget
        ((4.0, 16.0), None, 8 * 32 * 26),
        ((None, None), None, math.inf),
        ((None, None), 4.0, 4**3),
    ],
)
def test_a_contender_is_timed_over_its_search_and_its_run(
    epochs, seconds, product, tmp_path, monkeypatch
):
    """An epoch takes 2 s, and the search had a budget of 10 epochs."""
    (run,) = change(make_runs("sgp", seconds), "times", per_epoch=2.0)
    search = RateSearch((0.1,), epochs=epochs, budget=10.0)
    stored = SimpleNamespace(choice=SimpleNamespace(search=search))
    monkeypatch.setattr(contender_rounds.trials, "read_trial", lambda _: stored)
    monkeypatch.setattr(contender_rounds, "open_trace", lambda _: None)
    monkeypatch.setattr(contender_rounds, "summarize", lambda _: run)
    folder = TrialFolder(tmp_path)
    folder.ready.touch()
    places = SimpleNamespace(of=lambda _: folder)
    measured = contender_rounds._measure_time([stored], places)
    assert measured == pytest.approx(product ** (1 / 3))


@pytest.mark.parametrize(
    ("kind", "drops", "compute", "slow", "gradients"),
    [
        ("allreduce", False, {}, (0,), 3 * 5),
        ("allreduce-balanced", False, {"balance_steps": True}, (0,), 120 / 32),
        ("allreduce-balanced", False, {}, (0,), 3 * 40 / 32),
        ("allreduce-balanced", False, {}, (0, 1, 2, 3), 3 * 5),
        ("allreduce-balanced", True, {"keep_batch": True}, (0,), 3),
        ("allreduce-balanced", True, {}, (0,), 3 * 4 / 3),
        ("allreduce-balanced", True, {}, (0, 1), 3 * 4 / 2),
    ],
)
def test_a_step_has_its_own_gradients_and_the_rest_of_the_probe(
    kind, drops, compute, slow, gradients
):
    """The probe has two gradients of 0.2 s, and the form has three of 32 samples."""
    trial = synthetic.make_trial(
        kind, settings={"drop_stragglers": True} if drops else {}
    )
    form = structs.replace(
        trial,
        compute=structs.replace(trial.compute, accumulation=3, **compute),
        slowdown=SlowdownSpec(kind="constant", ranks=slow, factor=5.0),
    )
    timing = Timing(step=0.7, gradient=0.4, update=0.1, all_reduce=None)
    step = predict_step(form, timing, probed_count=2)
    assert step == pytest.approx(0.2 * gradients + 0.3, rel=1e-4)


@pytest.mark.parametrize(
    ("source", "grouped_cost", "losers"),
    [
        ("pilot", 9.0, [1]),
        ("pilot", math.inf, []),
        ("formula", math.inf, [1]),
        ("written", 9.0, []),
    ],
)
def test_only_searches_or_the_formula_can_omit_a_group_size(
    node_forms, source, grouped_cost, losers
):
    flat, grouped = (structs.replace(x, origins={"rate": source}) for x in node_forms)
    costs = {0: (flat, 1.0), 1: (grouped, grouped_cost)}
    assert list(node_choice.find_losers(costs)) == losers


def test_a_form_is_not_omitted_for_another_of_its_own_group_size(node_forms):
    flat, grouped = node_forms
    costs = {0: (flat, 1.0), 1: (flat, 2.0), 2: (grouped, 2.0)}
    assert list(node_choice.find_losers(costs)) == [2]


@pytest.mark.parametrize(
    ("costs", "kept"),
    [((2.29, 2.0, 9.0), [1, 0]), ((2.31, 2.0, 9.0), [1]), ((2.2, 2.1, 2.0), [2, 1])],
)
def test_the_second_best_form_trains_if_it_is_within_15_percent(
    costs, kept, monkeypatch
):
    monkeypatch.setattr(form_choice, "_predict_cost", lambda x, *_: (costs[x], 0))
    assert form_choice._list_close(range(3), None, ()) == kept


@pytest.mark.parametrize(
    ("kind", "workers"), [("allreduce", 4), ("odsgd-colocated", 4), ("odsgd", 3)]
)
def test_a_predicted_throughput_counts_no_server(open_trials, kind, workers):
    """Two batches of 4 take a step of 0.5 s."""
    trial = open_trials["allreduce"]
    form = trial.with_form(open_forms.find_option(trial, 2, "float32"), "float32")
    form = structs.replace(form, algorithm=AlgorithmSpec(kind))
    timings = {(2, "float32"): Timing(0.5, 0.2, 0.0, None)}
    prediction = form_probes._with_prediction(form, timings).choice.prediction
    assert prediction.throughput == pytest.approx(workers * 8 / 0.5, rel=1e-4)


def test_group_sizes_are_compared_by_their_steps_times_the_probed_step(
    open_trials, tmp_path, monkeypatch
):
    """Two batches need 2^0.3 / 2 times the steps of one."""
    probes = KnownProbes(lambda _: 3.0)
    monkeypatch.setattr(stored_probes, "StoredProbes", lambda *_: probes)
    trial = open_trials["allreduce"]
    form = trial.with_form(open_forms.find_option(trial, 2, "float32"), "float32")
    choices = form_probes._Choices([], tmp_path, Machine(), (), ())
    assert choices._predict_time(form) == pytest.approx(3 * 2**0.3 / 2, rel=1e-4)


@pytest.mark.parametrize(
    ("problem", "seconds", "is_advised"),
    [
        ("mlp", 119, False),
        ("mlp", 121, True),
        ("mlp", 3601, True),
        ("torch", 3599, True),
        ("torch", 3601, False),  # --contenders is advised instead
    ],
)
def test_probes_are_advised_from_two_minutes_on(
    open_trials, problem, seconds, is_advised
):
    probed = structs.replace(open_trials["allreduce"], problem=ProblemSpec(problem))
    choice = FormChoice(probed.choice.options[:1], ("float32",))
    planned = [probed, structs.replace(probed, choice=choice)]
    assert bool(form_probes.advise_probes(planned, seconds)) == is_advised
    assert not form_probes.advise_probes([probed], seconds)
