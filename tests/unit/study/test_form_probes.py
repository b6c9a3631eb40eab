"""``forms.probe``: one form of each row trains, chosen on the study's network."""

import shutil

import pytest
from msgspec import structs

import dsgd_bench as db
from dsgd_bench.analysis.probe_checks import Timing
from dsgd_bench.cli import dispatch
from dsgd_bench.config.identity import trial_id
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study import form_probes
from dsgd_bench.study.outcomes import StudyOutcome
from dsgd_bench.trace import trials

pytestmark = pytest.mark.usefixtures("no_figures")

STUDY = {
    "study": {"ranks": 2, "budget": {"steps": 6}},
    "problem": {"kind": "mlp", "data": "digits", "hidden": [8], "batch": 4},
    "measure": {"target": {"loss": 2.3}},
    "compute": {"mode": "emulated", "seconds": 0.004, "parameters": 100_000},
    "algorithm": [{"kind": ["allreduce", "sgp"]}],
    "forms": {"probe": True},
}

DELAYS = {"kind": "heavy-tailed", "factor": 2, "alpha": 3.0}


def simulate(folder, bandwidth, **changes):
    network = {"preset": "ethernet-10", "inter_node": {"bandwidth": bandwidth}}
    study = db.read_study(STUDY | {"network": network}, changes)
    return db.simulate(study, results=folder, jobs=1, progress=False)


def describe(trial):
    return trial.compute.accumulation, trial.form[1]


def read_forms(folder):
    return list(map(describe, trials.read_trials(folder)))


def test_slow_links_get_accumulation_and_sixteen_bits(tmp_path):
    simulate(tmp_path, 2e7)
    assert read_forms(tmp_path) == [(4, "bfloat16")] * 2
    probes = read_forms(tmp_path / "study" / trials.PROBES)
    assert sorted(probes) == sorted(
        [(1, "float32"), (1, "bfloat16"), (4, "bfloat16")] * 2
    )


def test_repeats_share_the_choice_even_without_the_probes(tmp_path):
    simulate(tmp_path, 2e7)
    shutil.rmtree(tmp_path / "study" / trials.PROBES)
    simulate(tmp_path, 2e7, **{"study.repeats": 2})
    assert read_forms(tmp_path) == [(4, "bfloat16")] * 4
    assert not (tmp_path / "study" / trials.PROBES).exists()


@pytest.mark.parametrize(
    ("steps", "slowdown", "form"),
    [
        ((1.1, 1.5), {}, (1, "float32")),
        ((1.3, 1.1), {}, (1, "bfloat16")),
        ((3.0, 2.0), {}, (2, "bfloat16")),
        ((9.0, 5.0), {}, (4, "bfloat16")),
        ((9.0, 5.0), {"kind": "constant", "ranks": [0], "factor": 10}, (1, "bfloat16")),
        ((9.0, None), {}, (4, "float32")),
        ((None, None), {}, (1, "float32")),
    ],
)
def test_a_form_costs_its_step_times_its_samples(steps, slowdown, form):
    """With the overhead o and the factor f, k batches cost k^0.3 (f + o / k)."""
    tables = STUDY | {"algorithm": {"kind": "allreduce"}, "slowdown": slowdown}
    (trial,) = db.read_study(tables).trials
    timings = {
        (1, width): step and Timing(step, 1.0, 0.0, None)
        for width, step in zip(trial.choice.widths, steps, strict=True)
    }
    ranking = form_probes.rank_forms(trial, trial.choice, timings)
    assert describe(ranking[0]) == form
    for chosen in ranking:
        assert trial_id(Trial.from_json(chosen.to_json())) == trial_id(trial)


def test_all_reduce_trains_two_accumulations_under_random_delays(tmp_path):
    (report,) = simulate(tmp_path, 2e7, slowdown=DELAYS).report.studies
    found = sorted((x.name, x.trial.accumulation) for x in report.configs)
    assert found == [("SGP", 4), ("all-reduce", 2), ("all-reduce", 4)]


@pytest.mark.parametrize(
    ("change", "accumulations", "widths"),
    [
        ("algorithm.communication_dtype=float16", [1, 2, 4], ("float16",)),
        ("algorithm.communication_dtype=float32", [1, 2, 4], ("float32",)),
        ("compute.accumulation=3", [3], ("float32", "bfloat16")),
        ("algorithm.compute.accumulation=3", [3], ("float32", "bfloat16")),
    ],
)
def test_a_written_value_is_not_probed(change, accumulations, widths):
    choices = [trial.choice for trial in db.read_study(STUDY, [change]).trials]
    assert [(x.accumulations, x.widths) for x in choices] == [
        (accumulations, widths)
    ] * 2


@pytest.mark.parametrize("order", [(False, True), (True, False)])
def test_the_answer_has_either_all_forms_or_the_probed_ones(order, tmp_path):
    for probe in order:
        simulate(tmp_path, 2e7, **{"forms.probe": probe})
    (report,) = db.load(tmp_path).report.studies
    configs = report.selected.configs
    assert [len(x.group.runs) for x in configs] == [1] * (2 if probe else 8)
    assert {config.name for config in configs} == {"all-reduce", "SGP"}


def test_a_job_that_ends_during_the_probes_chooses_nothing(tmp_path):
    def stop(probes, folder):
        return StudyOutcome(folder, 0.0, None, stopped=list(probes.trials))

    study = db.read_study(STUDY)
    assert form_probes.choose_forms(study, Machine(), tmp_path, stop) == (study, {})


def test_dasgd_takes_the_search_for_the_measured_links():
    changes = ["study.ranks=8", "forms.probe=true", "algorithm.kind=dasgd"]
    (trial,) = (x for x in db.read_study("sweep", changes).trials if x.choice)
    step = trial.compute.seconds
    chosen = []
    for all_reduce in (0.001 * step, 2 * step):
        timings = {(1, "bfloat16"): Timing(step, step, 0.0, all_reduce)}
        choice = structs.replace(trial.choice, widths=("bfloat16",))
        chosen.append(form_probes.rank_forms(trial, choice, timings)[0])
    assert [form.tuning.transfer_ratio for form in chosen] == [0.002, 0.47]
    assert [form.compute.accumulation > 1 for form in chosen] == [False, True]


def test_only_new_copies_probe_and_a_long_plan_names_the_option(tmp_path, capsys):
    copy = str(tmp_path / "mine.toml")
    assert dispatch.main(["new", "study", copy, "--from", "sweep"]) == 0
    size = "--parameters=25.6M", "--gradient-time=87ms"
    part = "--set=study.ranks=2", "--set=slowdown.kind=none"
    for study, count in ([copy], 6), (["sweep", "--probe-forms"], 6), (["sweep"], 26):
        assert dispatch.main(["plan", *study, *size, *part]) == 0
        printed = capsys.readouterr().out
        assert f": {count} trials" in printed
        assert ("--probe-forms" in printed) == (count == 26)
