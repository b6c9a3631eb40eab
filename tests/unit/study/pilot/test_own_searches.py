"""The sweep's pilot, which gives each row its own rate."""

import inspect
import math
from pathlib import Path

import numpy as np
import pytest
from msgspec import structs

from dsgd_bench.algorithms import adpsgd
from dsgd_bench.config import networks, read_study
from dsgd_bench.config.cells import problem_parts
from dsgd_bench.config.cells.protocols import SHIPPED
from dsgd_bench.config.rate_scaling import scale_optimizer
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.pilot import (
    baseline,
    derived_searches,
    duration,
    other_searches,
    rules,
)
from dsgd_bench.study.pilot.calibration import calibrate, find_record
from dsgd_bench.study.pilot.runs import PilotRuns, list_references
from dsgd_bench.study.pilot.setup import PilotSetup
from dsgd_bench.study.pilot.stored_runs import RunStore
from dsgd_bench.study.search_runs import FIRST_SEARCH_SEED
from dsgd_bench.study.stacked.curves import Curve
from dsgd_bench.study.stacked.problem import RunSettings
from dsgd_bench.study.stacked.runs import train
from tests.support.studies.tuning_studies import ids

OWN = "problem.hidden=[4]"
SMALL = "study.ranks=8", "slowdown.kind=none"
SLOW_IN_CI = pytest.mark.slow, pytest.mark.ci


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def limits(monkeypatch):
    """Let all-reduce need half the digits' rates; return the stable rates by kind."""
    stable_rates = {}

    def search(*_, **__):
        searches = map(derived_searches.find_shipped_baseline, (8, 16, 32, 64))
        halved = [
            structs.replace(search, lr=search.lr / 2, protocol="")
            for search in searches
        ]
        return baseline.Baseline(0.5, halved)

    def simulate(trial, runs, **_):
        curves = [Curve([0.0], [1.0], [0.5]) for _ in runs]
        limit = stable_rates.get(trial.algorithm.kind, math.inf)
        for run, curve in zip(runs, curves, strict=True):
            curve.add(1.0, 0.5, 0.0)
            if run.lr > limit and run.seed == runs[0].seed:
                curve.add(2.0, math.nan, math.nan)
        return curves

    monkeypatch.setattr(baseline, "search_baseline", search)
    monkeypatch.setattr(other_searches, "train", simulate)
    return stable_rates


def calibrated(*changes, announce=lambda _: None):
    setup = PilotSetup(Path("results"), announce=announce)
    return calibrate(read_study("sweep", changes), setup)


def by_kind(study):
    return {trial.algorithm.kind: trial for trial in study.trials}


@pytest.mark.usefixtures("limits")
@pytest.mark.slow
@pytest.mark.ci
def test_every_cell_keeps_the_momentum_and_the_ratio_of_the_digits():
    def list_cells(study):
        trials = networks.with_simulated_network(study).trials
        return {repr((t.ranks, t.algorithm, t.slowdown)): t for t in trials}

    digits, own = list_cells(read_study("sweep")), list_cells(calibrated(OWN))
    assert len(digits.keys() & own.keys()) > 50
    for cell in digits.keys() & own.keys():
        applied, shipped = (
            scale_optimizer(own[cell], own[cell].ranks),
            digits[cell].optimizer,
        )
        assert applied.lr == pytest.approx(shipped.lr / 2, rel=0.01)
        assert (applied.momentum, applied.nesterov) == (
            shipped.momentum,
            shipped.nesterov,
        )
        assert set(own[cell].origins.values()) == {"pilot"}


def test_only_a_rate_that_diverges_on_a_seed_is_halved(limits):
    digits, lines = by_kind(read_study("sweep", SMALL)), []
    limits["dasgd"] = digits["dasgd"].optimizer.lr / 6
    for kind, trial in by_kind(calibrated(OWN, *SMALL, announce=lines.append)).items():
        expected = digits[kind].optimizer.lr / (8 if kind == "dasgd" else 2)
        assert trial.optimizer.lr == pytest.approx(expected, rel=0.01)
    assert "dasgd was unstable, and gets 1/4 of its derived learning rate." in lines


@pytest.mark.usefixtures("limits")
@pytest.mark.parametrize("misses", [False, True])
def test_a_faster_rate_is_taken_up_to_the_checked_size_unless_a_seed_misses(
    misses, monkeypatch
):
    def simulate(_, runs, **__):
        curves = [Curve([0.0], [1.0], [0.5]) for _ in runs]
        for run, curve in zip(runs, curves, strict=True):
            curve.add(0.1 / run.lr, 0.5, 0.001 * (misses and run is runs[-1]))
        return curves

    monkeypatch.setattr(other_searches, "train", simulate)
    changes = *SMALL, "study.ranks=8,16", "algorithm.kind=dasgd"
    digits = {t.ranks: t.optimizer.lr for t in read_study("sweep", changes).trials}
    for trial in calibrated(OWN, *changes).trials:
        factor = 0.7 if trial.ranks == 8 and not misses else 0.5
        assert trial.optimizer.lr == pytest.approx(factor * digits[trial.ranks], 0.01)


@pytest.mark.usefixtures("limits")
@pytest.mark.slow
@pytest.mark.ci
def test_forms_follow_the_samples_of_the_pilot_and_not_of_the_digits(monkeypatch):
    def search(*_, **__):  # a larger batch saves no step
        searches = {
            n: derived_searches.find_shipped_baseline(n) for n in (8, 16, 32, 64)
        }
        searches = [
            structs.replace(searches[n], epochs=n / 8, budget=n, protocol="")
            for n in searches
        ]
        return baseline.Baseline(0.5, searches)

    def list_forms(kind, probe):
        changes = (
            "study.ranks=8",
            "large_messages.throttled=true",
            f"forms.probe={probe}",
        )
        return [x for x in calibrated(OWN, *changes).trials if x.algorithm.kind == kind]

    monkeypatch.setattr(baseline, "search_baseline", search)
    (probed,) = list_forms("allreduce-bucketed", "true")
    assert [option.samples for option in probed.choice.options] == [1, 2, 4, 8]
    (broadcast,) = (trial for trial in list_forms("dasgd", "true") if trial.choice)
    slow = [option for option in broadcast.choice.options if option.transfer_ratio > 1]
    assert {option.samples for option in slow} == {None}
    predicted = list_forms("allreduce-bucketed", "false")
    assert min(trial.compute.accumulation for trial in predicted) == 1


@pytest.mark.usefixtures("limits")
def test_a_rate_below_one_that_diverges_is_checked_on_more_seeds(monkeypatch):
    changes = *SMALL, "algorithm.kind=dasgd"
    derived = read_study("sweep", changes).trials[0].optimizer.lr / 2
    late_seed = FIRST_SEARCH_SEED + other_searches.CHECKED_SEEDS

    def simulate(_, runs, **__):
        curves = [Curve([0.0], [1.0], [0.5]) for _ in runs]
        for run, curve in zip(runs, curves, strict=True):
            limit = derived * (0.9 if run.seed == late_seed else 1.1)
            curve.add(1.0, 0.5 if run.lr < limit else math.nan, 0.0)
        return curves

    monkeypatch.setattr(other_searches, "train", simulate)
    (trial,) = calibrated(OWN, *changes).trials
    assert trial.optimizer.lr == pytest.approx(derived / 2, 0.01)


@pytest.mark.slow
@pytest.mark.ci
def test_a_wider_study_keeps_the_earlier_trials(limits):
    limits["sgp"] = 0.02
    narrow = calibrated(OWN, *SMALL, "algorithm.kind=sgp")
    limits["sgp"] = 0.01  # a second check would choose another rate
    assert set(ids(narrow.trials)) < set(ids(calibrated(OWN, "study.ranks=4,8").trials))


@pytest.mark.usefixtures("limits")
def test_adam_gets_the_rate_of_all_reduce_and_no_momentum():
    trials = by_kind(calibrated("optimizer.kind=adamw", *SMALL))
    gossip, common = (scale_optimizer(trials[kind], 8) for kind in ("sgp", "allreduce"))
    assert gossip.lr == pytest.approx(math.sqrt(8) * common.lr)
    assert (gossip.momentum, gossip.nesterov) == (0, False)


@pytest.mark.usefixtures("limits")
@pytest.mark.parametrize(
    ("key", "stored"),
    [
        ("study.budget.epochs", "budget.epochs"),
        ("measure.target.loss", "measure.target.loss"),
        ("optimizer.momentum", "optimizer.momentum"),
        ("algorithm.optimizer.lr", "optimizer.lr"),
        ("algorithm.optimizer.momentum", "optimizer.momentum"),
    ],
)
def test_no_search_replaces_a_written_value(key, stored, monkeypatch):
    monkeypatch.setattr(rules, "choose", lambda *_, **__: rules.Choice(0.1, 0.5))
    trials = calibrated(OWN, *SMALL, f"{key}=0.7").trials
    assert {trial.flat()[stored] for trial in trials} == {0.7}


def test_the_momentum_of_a_written_rate_is_announced(monkeypatch):
    monkeypatch.setattr(rules, "choose", lambda *_, **__: rules.Choice(0.1, 0.5))
    lines = []
    calibrated(OWN, *SMALL, "optimizer.lr=0.4", announce=lines.append)
    assert lines[-1].endswith("optimizer.momentum = 0.3")


@pytest.mark.usefixtures("limits")
@pytest.mark.parametrize(
    "written",
    [
        ["optimizer.lr=0.4"],
        pytest.param(["optimizer.lr=0.1,0.4"], marks=SLOW_IN_CI),
        pytest.param(["optimizer.momentum=0"], marks=SLOW_IN_CI),
        pytest.param(["optimizer.nesterov=false"], marks=SLOW_IN_CI),
        pytest.param(["algorithm.optimizer.lr=0.4"], marks=SLOW_IN_CI),
    ],
)
def test_a_written_rate_keeps_the_target_of_an_earlier_pilot(written, monkeypatch):
    def choose(*_, has_target, **__):
        return rules.Choice(0.1, None if has_target else 0.9)

    monkeypatch.setattr(rules, "choose", choose)
    calibrated(OWN, *SMALL)
    for _ in range(2):
        study = calibrated(OWN, *SMALL, *written)
        assert {trial.measure.target_loss for trial in study.trials} == {0.5}
    preview = find_record(read_study("sweep", (OWN, *SMALL, *written)), Path("results"))
    assert preview.target_loss == 0.5


@pytest.mark.usefixtures("limits")
def test_a_written_rate_that_came_first_keeps_its_own_target(monkeypatch):
    monkeypatch.setattr(rules, "choose", lambda *_, **__: rules.Choice(0.1, 0.9))
    first = calibrated(OWN, *SMALL, "optimizer.lr=0.4")
    calibrated(OWN, *SMALL)
    assert ids(calibrated(OWN, *SMALL, "optimizer.lr=0.4").trials) == ids(first.trials)


@pytest.mark.usefixtures("limits")
@pytest.mark.slow
def test_each_swept_problem_has_the_pilot_that_it_has_alone():
    alone = calibrated(OWN, *SMALL, "problem.regularization=0.01")
    both = calibrated(OWN, *SMALL, "problem.regularization=0.02,0.01")
    assert set(ids(alone.trials)) == set(ids(t for t in both.trials if t.cell.problem))
    assert {trial.origins["rate"] for trial in both.trials} == {"pilot"}


def test_a_shared_pilot_takes_the_easiest_target_and_the_lowest_rate(monkeypatch):
    choices = [rules.Choice(0.1, 0.3), rules.Choice(0.2, 0.6)]
    monkeypatch.setattr(rules, "choose", lambda *_, **__: choices.pop())
    study = read_study("sweep", (*SMALL, "problem.regularization=0.01,0.02"))
    tables = problem_parts.with_shared_pilot(study.tables)
    study = read_study(structs.replace(study, tables=tables))
    trials = calibrate(study, PilotSetup(Path("results"))).trials
    assert {(t.optimizer.lr, t.measure.target_loss) for t in trials} == {(0.1, 0.6)}


@pytest.mark.parametrize("edge", [0.3, 1.0, 6.0])
def test_the_chosen_rate_is_not_next_to_one_that_diverges(edge):
    def score(rates):
        return [1 / rate if rate <= edge else math.inf for rate in rates]

    assert edge / 1.4**2 < baseline.search_rate(score, 1.1) <= edge / 1.4


@pytest.mark.parametrize(("slowest", "expected"), [(1.1, 1 / 11), (2.0, 2 / 14)])
def test_the_target_is_the_median_loss_unless_a_seed_is_slow(slowest, expected):
    epochs = np.arange(19.0)
    curves = [Curve(epochs, scale / (1 + epochs)) for scale in (0.9, 1.0, slowest)]
    target = baseline.choose_target(curves, 1.0, floor=slowest / 19)
    assert target == pytest.approx(expected, rel=0.01)


@pytest.mark.slow
def test_new_seeds_reach_the_target_which_can_be_pasted():
    changes = OWN, *SMALL, "algorithm.kind=sgp"
    study = calibrated(*changes)
    (trial,) = networks.with_simulated_network(study).trials
    runs = [
        RunSettings(trial.optimizer.lr, trial.optimizer.momentum, seed)
        for seed in range(8)
    ]
    assert sum(curve.crossing < math.inf for curve in train(trial, runs)) >= 7
    pasted = calibrated(*changes, f"measure.target.loss={trial.measure.target_loss}")
    assert ids(pasted.trials) == ids(study.trials)


@pytest.mark.slow
def test_a_plug_in_copy_of_ad_psgd_needs_as_few_epochs():
    Path("mine.py").write_text(inspect.getsource(adpsgd).replace('"adpsgd"', '"mine"'))
    changes, lines = (*SMALL, "algorithm.kind=mine.py:adpsgd"), []
    (trial,) = calibrated(*changes, announce=lines.append).trials
    (line,) = lines
    assert "searching the learning rates of" in line
    assert "; about " in line
    (search,) = find_record(read_study("sweep", changes), Path("results")).searches
    (shipped,) = (
        r for r in SHIPPED.read_searches() if (r.kind, r.ranks) == ("adpsgd", 8)
    )
    assert search.epochs == pytest.approx(shipped.epochs, rel=0.15)
    assert (trial.optimizer.lr, trial.origins["rate"]) == (search.lr, "searched")


@pytest.fixture
def searched_losses(monkeypatch):
    """Let 0.03 be the best rate, and no rate reach the target on 4 ranks."""
    losses = []

    def simulate(trial, runs, **_):
        losses.append(trial.measure.target_loss)
        curves = [Curve([0.0], [1.0], [0.5]) for _ in runs]
        for run, curve in zip(runs, curves, strict=True):
            epochs = 1 + math.log(run.lr / 0.03) ** 2
            curve.add(epochs, 0.5, epochs / 100 if trial.ranks == 4 else 0.0)
        return curves

    monkeypatch.setattr(other_searches, "train", simulate)
    monkeypatch.setattr(other_searches, "check_mixing", lambda *_: True)
    return losses


ADDED = "slowdown.kind=none", "algorithm.kind=dpsgd"


@pytest.mark.parametrize(
    ("written", "budget_factor"),
    [
        ("measure.target.loss=1.0", 1),
        ("measure.target.loss=0.05", 3),
        ("measure.target.accuracy=0.9", 3),
    ],
)
def test_an_added_row_keeps_its_rate_for_any_target_like_a_shipped_one(
    searched_losses, written, budget_factor
):
    (default,) = calibrated(*ADDED, "study.ranks=2").trials
    searched_losses.clear()
    (trial,) = calibrated(*ADDED, "study.ranks=2", written).trials
    assert not searched_losses  # the first search serves
    assert (trial.optimizer, trial.origins["rate"]) == (default.optimizer, "searched")
    assert trial.optimizer.lr == pytest.approx(0.03, rel=0.2)
    expected = budget_factor * default.budget.epochs
    assert trial.budget.epochs == pytest.approx(expected, rel=0.01)


def test_a_search_that_missed_is_no_tuning(searched_losses):
    lines = []
    changes = *ADDED, "study.ranks=2,4", "measure.target.loss=1.0"
    for _ in range(2):  # the second command reads the records
        trials = calibrated(*changes, announce=lines.append).trials
        assert {t.ranks: t.tuning is not None for t in trials} == {2: True, 4: False}
    assert set(searched_losses) == {0.1}
    assert "dpsgd missed the target at every rate of its search on 4 ranks" in lines[-1]


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_a_search_run_on_mpi_equals_the_simulated_one():
    (trial,) = list_references(read_study("sweep"))
    (measured,), (simulated,) = (
        PilotRuns(trial, store).train_baseline(8, 2.5, [RunSettings(0.1, 0.9, 1)])
        for store in (RunStore(Path("runs"), 1, Machine(), 1, print), None)
    )
    assert measured.losses[-1] == pytest.approx(simulated.losses[-1], rel=1e-3)
    assert measured.crossing == pytest.approx(simulated.crossing, rel=0.03)


@pytest.mark.parametrize(("added", "searched"), [("sgp", []), ("dpsgd", ["dpsgd"])])
def test_the_estimate_counts_a_search_only_for_an_added_algorithm(
    added, searched, monkeypatch
):
    tasks = []

    def record(task):
        tasks.append(task)

    monkeypatch.setattr(other_searches.SearchTask, "estimate_seconds", record)
    study = read_study("sweep", [OWN, *SMALL, f"algorithm.kind=adpsgd,{added}"])
    duration.estimate_seconds(study, PilotSetup(Path("results")))
    assert {task.search.kind for task in tasks} == {"adpsgd", added}
    assert [task.search.kind for task in tasks if task.is_search] == searched
