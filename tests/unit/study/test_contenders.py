"""``--contenders``: the omission of forms, the further rounds, and a whole sweep."""

import json
import math

import pytest
from msgspec import structs

import dsgd_bench as db
from dsgd_bench.analysis.aggregation import summarize, trial_info
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.probe_checks import ProbeChecker, ProbeFault
from dsgd_bench.cli import dispatch
from dsgd_bench.config.cells import open_forms
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import TraceError
from dsgd_bench.io.omission_reason import OmissionReason
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.report.collect import collect
from dsgd_bench.report.export.summary_files import to_json
from dsgd_bench.spec.contenders import Prediction
from dsgd_bench.spec.forms import DROP_STRAGGLERS
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import contender_rounds, form_probes, node_choice
from dsgd_bench.trace import open_trace, trials
from dsgd_bench.trace.trials import TrialLocator

pytestmark = pytest.mark.usefixtures("no_figures")

CHANGES = {
    "forms.contenders": True,
    "study.ranks": 4,
    "axes.algorithms": ["sgp", "adpsgd"],
    "axes.slowdowns": ["none", "delays"],
}

DELAYS = "heavy-tailed"


@pytest.fixture(scope="module")
def forms():
    """The trials in their forms, by slowdown, algorithm and accumulation."""
    made = map(open_forms.take_place, db.read_study("sweep", CHANGES).trials)
    return {
        (x.slowdown.kind, x.algorithm.kind, x.compute.accumulation): x
        for x in made
        if x.contends
    }


def price(forms, **seconds):
    """Return the costs of the forms under delays that keywords such as sgp_1 name."""
    costs = {}
    for name, cost in seconds.items():
        kind, count = name.split("_")
        costs[name] = forms[DELAYS, kind, int(count)], cost
    return costs


def test_each_side_keeps_the_forms_within_15_percent_of_its_best(forms):
    costs = price(
        forms, allreduce_1=11.6, allreduce_2=10, allreduce_4=11.4, sgp_1=2, adpsgd_1=1
    )
    reason = "pilot: probes predict {} times the time of the best {}"
    assert node_choice.find_losers(costs) == {
        "allreduce_1": reason.format("1.16", "all-reduce"),
        "sgp_1": reason.format("2.00", "rival"),
    }


def test_conditions_do_not_compete(forms):
    costs = price(forms, sgp_1=9) | {"fast": (forms["none", "adpsgd", 1], 1)}
    assert not node_choice.find_losers(costs)


def test_a_row_without_a_prediction_trains_its_largest_accumulation(forms):
    costs = price(
        forms, allreduce_1=math.inf, allreduce_2=math.inf, sgp_1=math.inf, adpsgd_1=1
    )
    assert set(node_choice.find_losers(costs)) == {"allreduce_1"}


def test_a_row_with_one_predicted_form_omits_its_unpredicted_ones(forms):
    costs = price(forms, allreduce_1=2, allreduce_2=math.inf)
    assert set(node_choice.find_losers(costs)) == {"allreduce_2"}


@pytest.mark.parametrize("is_finished", [False, True])
def test_only_an_unfinished_trial_is_omitted(forms, is_finished, tmp_path):
    folder = TrialFolder(tmp_path)
    if is_finished:
        folder.ready.touch()
    job = Job("sweep", forms[DELAYS, "sgp", 1], Machine())
    for detail in "first", "second":
        reason = OmissionReason.create("pilot", detail)
        node_choice.store(job, folder, reason)
        assert (folder.omission == reason) != is_finished


@pytest.mark.parametrize(
    ("slowdown", "kind", "fractions"),
    [(DELAYS, "adpsgd", [0.75]), (DELAYS, "allreduce", []), ("none", "adpsgd", [])],
)
def test_a_faulty_probe_of_an_omitted_form_counts_in_its_side_and_condition(
    forms, slowdown, kind, fractions, tmp_path, monkeypatch
):
    """SGP is predicted at 6 s, or 3 s without the fault, and the other form at 4 s."""

    def predict(trial, seconds):
        choice = structs.replace(trial.choice, prediction=Prediction(1.0, seconds))
        return structs.replace(trial, choice=choice)

    fault = ProbeFault(TrialFolder(tmp_path), "was disturbed", 0.5)
    monkeypatch.setattr(ProbeChecker, "find_faults", lambda *_: [fault])
    trained = trial_info(predict(forms[slowdown, kind, 1], 4.0), "sweep")
    faults = ProbeChecker(tmp_path).find_omission_faults(
        predict(forms[DELAYS, "sgp", 1], 6.0), RunMetrics(trained, "reached", "", "mpi")
    )
    assert [fault.time_fraction for fault in faults] == fractions


@pytest.mark.parametrize("cost", [0.1, 10])
def test_a_required_row_is_not_omitted_and_omits_no_other(forms, cost):
    sgp = forms[DELAYS, "sgp", 1]
    required = structs.replace(sgp, choice=structs.replace(sgp.choice, role="required"))
    costs = price(forms, adpsgd_1=1) | {"added": (required, cost)}
    assert not node_choice.find_losers(costs)


@pytest.mark.parametrize(
    ("measured", "challengers"),
    [
        ({1: 2.29}, []),
        ({1: 2.31}, [2]),
        ({1: 9, 2: 3.4}, [2]),
        ({1: 3.4, 2: 9}, [2]),
        ({1: 9, 2: 3.5}, [2, 4]),
        ({1: 9, 2: 9, 4: 9}, [2, 4]),
        ({}, []),
    ],
)
def test_a_slow_side_trains_its_next_form_at_most_twice(
    forms, measured, challengers, tmp_path, monkeypatch
):
    """Forms predicted at 2 and 3 s train if the best time exceeds 2.3 and 3.45 s."""
    costs = price(forms, allreduce_1=1, allreduce_2=2, allreduce_4=3, allreduce_8=4)
    places = TrialLocator(tmp_path)
    for count in measured:
        folder = places.of(forms[DELAYS, "allreduce", count])
        folder.path.mkdir()
        folder.ready.touch()
    monkeypatch.setattr(
        contender_rounds,
        "_measure_time",
        lambda repeats, _: measured[repeats[0].compute.accumulation],
    )
    losers = node_choice.find_losers(costs)
    found = contender_rounds.find_challengers(costs, losers, places, ())
    assert found == {f"allreduce_{count}" for count in challengers}


def test_a_failed_contender_is_replaced(forms, tmp_path):
    costs = price(forms, adpsgd_1=1, sgp_1=2)
    failed = [trial_id(costs["adpsgd_1"][0])]
    places = TrialLocator(tmp_path)
    found = contender_rounds.find_challengers(costs, ["sgp_1"], places, failed)
    assert found == {"sgp_1"}


SHORT = {
    "axes.slowdowns": ["10x"],
    "forms.accumulation": [1],
    "measure.target.loss": 1.9,
    "study.budget.samples": 400,
}


def simulate(results, changes=None):
    study = db.read_study("sweep", CHANGES | SHORT | (changes or {}))
    db.simulate(study, results=results, progress=False)
    return results / "sweep"


def list_kinds(folder, marker):
    found = [x for x in trials.find(folder) if getattr(x, marker).exists()]
    return sorted(trials.read_trial(x).algorithm.kind for x in found)


@pytest.mark.slow
def test_rows_that_wait_for_a_straggler_are_omitted_with_their_throughput(tmp_path):
    folder = simulate(tmp_path)
    assert {"allreduce", "sgp"} <= set(list_kinds(folder, "omitted"))
    assert "adpsgd" in list_kinds(folder, "ready")
    (report,) = db.load(tmp_path).report.studies
    assert not report.missing
    assert not [x for x in report.warnings if x.kind == "omitted-forms"]

    (summary,) = json.loads(to_json([report], ""))["studies"]
    (sgp,) = [x for x in summary["omitted"] if x["row"] == "SGP"]
    # Four ranks take 2 samples each in the straggler's 40 ms.
    assert sgp["predicted_samples_per_second"] == pytest.approx(200, rel=0.05)
    assert "the best rival" in sgp["reason"]
    assert "SGP" not in {point["row"] for point in summary["points"]}


@pytest.mark.slow
@pytest.mark.parametrize("is_default", [True, False])
def test_balanced_forms_run_at_their_predicted_throughput(is_default, tmp_path):
    changes = {
        "study.ranks": 3,
        "axes.slowdowns": ["4x"],
        "axes.algorithms": ["adpsgd"],
        "forms.always": ["allreduce-balanced"],
        "compute.accumulation": 4,
        "compute.keep_batch": is_default,
        "compute.balance_steps": is_default,
        "study.budget.samples": 1200,
    }
    ratios = {}
    for folder in trials.find(simulate(tmp_path, changes)):
        trial = trials.read_trial(folder)
        if trial.algorithm.kind == "allreduce-balanced":
            measured = summarize(open_trace(folder.trace)).times.samples_per_second
            drops = trial.algorithm.settings[DROP_STRAGGLERS]
            ratios[drops] = trial.choice.prediction.throughput / measured
    assert ratios == pytest.approx({True: 1, False: 1}, abs=0.1)


@pytest.mark.slow
def test_a_report_before_the_first_trial_has_ended_does_not_blame_omissions(tmp_path):
    for folder in trials.find(simulate(tmp_path)):
        folder.ready.unlink(missing_ok=True)
    with pytest.raises(TraceError, match="wait for the study to finish"):
        db.load(tmp_path)


@pytest.mark.slow
def test_the_predictions_stand_and_an_added_row_trains(tmp_path, monkeypatch):
    folder = simulate(tmp_path)
    finished = list_kinds(folder, "ready")
    monkeypatch.delattr(form_probes._Choices, "_time_forms")
    simulate(tmp_path, {"benchmark.add": ["sgp"]})
    assert list_kinds(folder, "ready") == sorted([*finished, "sgp"])


@pytest.mark.slow
def test_a_full_sweep_and_the_contenders_have_separate_answers(tmp_path):
    simulate(tmp_path, {"forms.contenders": False})
    simulate(tmp_path)
    (report,) = db.load(tmp_path).report.studies
    assert "SGP" not in {config.name for config in report.selected.configs}


@pytest.mark.slow
def test_a_faulty_probe_of_an_omitted_row_counts_against_its_side(
    tmp_path, monkeypatch
):
    def find_faults(_checker, trial, _run):
        if trial.algorithm.kind == "sgp":
            yield ProbeFault(TrialFolder(tmp_path), "was disturbed", 0.5)

    folder = simulate(tmp_path)
    monkeypatch.setattr(ProbeChecker, "find_faults", find_faults)
    (collected,) = collect(folder)
    stored = {x.algorithm.kind: x for x in trials.read_trials(folder)}
    sgp, adpsgd = (stored[kind].choice.prediction.seconds for kind in ("sgp", "adpsgd"))
    ((name, (fault,)),) = collected.probe_faults.items()
    assert name == trial_id(stored["adpsgd"])
    assert fault.time_fraction == pytest.approx(0.5 * sgp / adpsgd)


@pytest.mark.parametrize("command", ["run", "simulate", "submit"])
def test_tuning_is_rejected(command, tmp_path, capsys):
    options = ["--contenders", "--tune", "--results", str(tmp_path)]
    options += ["--algorithms", "sgp", "--slowdowns", "none"]
    machine = ["--machine", "slurm-cpu"] if command == "submit" else []
    assert dispatch.main([command, "sweep", *options, *machine]) == 2
    assert "use only one of the two" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())
