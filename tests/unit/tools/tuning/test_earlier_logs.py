"""Searches beside logs of format 1, whose times may be those of the first crossing."""

import json

import pytest
from msgspec import structs

from dsgd_bench.tools.tuning.backends import SimulatorBackend
from dsgd_bench.tools.tuning.search import LR
from tests.support.studies.tuning_studies import (
    BEST_LR,
    make_study,
    synthetic_run,
    tune,
)

STUDY = {"algorithm": {"kind": ["allreduce", "dpsgd"]}, "tune": {"trials": 12}}


def run_with_higher_best_rate(_backend, trial, limit):
    optimizer = structs.replace(trial.optimizer, lr=trial.optimizer.lr / 2)
    return synthetic_run(structs.replace(trial, optimizer=optimizer), limit)


def write_logs(folder, study, *, is_first_crossing=True):
    """Write logs of format 1, in which twice `BEST_LR` is best; return their paths."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SimulatorBackend, "run", run_with_higher_best_rate)
        tune(study, folder)
    paths = sorted(folder.rglob("*.jsonl"))
    for path in paths:
        lines = [json.loads(line) for line in path.read_text().splitlines()]
        for line in lines:
            line["dsgd_format"] = 1
            if is_first_crossing:
                del line["result"]["unfinished_phase"]
        path.write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    return paths


def choices(tuned):
    return {(o.record.chosen[LR], o.record.crossing) for o in tuned.outcomes}


def test_sustained_crossings_are_reused(tmp_path, runs):
    study = make_study(**STUDY)
    write_logs(tmp_path, study, is_first_crossing=False)
    assert choices(tune(study, tmp_path)) == {(2 * BEST_LR, "sustained")}
    assert not runs


def test_first_crossings_are_run_again_once(tmp_path, runs):
    study = make_study(**STUDY)
    write_logs(tmp_path, study)
    tuned = tune(study, tmp_path)
    assert choices(tuned) == {(BEST_LR, "sustained")}
    runs.clear()
    assert tune(study, tmp_path).text == tuned.text
    assert not runs
