"""A study finds the pilot and the forms that its results folder already has."""

import pytest
from msgspec import structs

from dsgd_bench.config import read_study
from dsgd_bench.config.identity import trial_id
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import FormChoice
from dsgd_bench.study.experiments import read_experiment
from dsgd_bench.study.reuse import adoption


def store(trial, parent):
    folder = parent / trial_id(trial)
    folder.mkdir(parents=True)
    Job("sweep", trial, Machine()).write(folder / "job.json")


def find_reference(results, ranks, hidden=8):
    changes = {"compute.mode": "measured", "problem.hidden": [hidden]}
    study = read_study("sweep", changes | {"study.ranks": ranks})
    (reference,) = read_experiment(adoption.adopt(study, results)).references
    return reference.trial


@pytest.mark.slow
@pytest.mark.ci
def test_a_larger_sweep_keeps_the_pilot_and_so_the_target(tmp_path):
    first = find_reference(tmp_path, 2)
    store(first, tmp_path / "sweep/_pilot")
    assert trial_id(find_reference(tmp_path, 4)) == trial_id(first)
    assert find_reference(tmp_path, 4, hidden=16).ranks == 4


def test_a_form_in_float32_keeps_the_id_of_its_choice(tmp_path):
    study = read_study("sweep")
    wide = next(trial for trial in study.trials if trial.cell.is_wide)
    option, width = wide.form
    choice = FormChoice((option,), (width,), is_made=True)
    earlier = structs.replace(wide, choice=choice)
    store(earlier, tmp_path / "sweep")
    before, after = (
        set(map(trial_id, each.trials))
        for each in (study, adoption.adopt(study, tmp_path))
    )
    assert (before - after, after - before) == ({trial_id(wide)}, {trial_id(earlier)})
