"""The tuned study file reads back to exactly the tuned trials."""

import pytest
from msgspec import structs

from dsgd_bench.config import read_study
from dsgd_bench.config.identity import trial_id
from dsgd_bench.tools.tuning.study_file import is_unedited
from tests.support.studies.tuning_studies import (
    ids,
    make_study,
    read_back,
    study_tables,
    tune,
    write_plugin,
)

pytestmark = pytest.mark.usefixtures("runs")

BOTH = {"kind": ["allreduce", "localsgd"]}
STRAGGLER = {"kind": "constant", "ranks": [0], "factor": [1, 4]}


def exclusion(**when):
    return {"when": when, "reason": "a test"}


STUDIES = {
    "ranks": {"study": {"ranks": [2, 4]}, "algorithm": BOTH, "slowdown": STRAGGLER},
    "budgets": {"study": {"budget": {"steps": [10, 20]}, "seed": 7}},
    "targets": {"measure": {"target": {"loss": [0.1, 0.2]}}},
    "slowdown tables": {
        "slowdown": [
            {"kind": "none"},
            {"kind": "constant", "ranks": [[0], [1], [0, 1]], "factor": 4},
            {"kind": "transient", "probability": 0.1, "factor": 4},
        ]
    },
    "recorded slowdowns": {
        "slowdown": [{"kind": "recorded", "speeds": [f"0,0,{f}"]} for f in (2, 3)]
    },
    "presets": {"network": {"preset": ["ethernet-10", "infiniband-100"]}},
    "latencies": {
        "network": {"preset": "ethernet-10", "inter_node": {"latency": [1e-5, 1e-3]}}
    },
    "problems": {"problem": {"batch": [1, 2], "conditioning": [2.0, 5.0]}},
    "zipped conditions": {
        "study": {"ranks": [2, 4], "zip": [["ranks", "problem.batch", "optimizer.lr"]]},
        "problem": {"batch": [2, 1]},
        "optimizer": {"lr": [0.1, 0.2]},
    },
    "zipped setting": {
        "study": {"ranks": [2, 4], "zip": [["ranks", "algorithm.every"]]},
        "algorithm": {"kind": "localsgd", "every": [3, 5]},
    },
    "excluded algorithm": {
        "study": {"ranks": [2, 4]},
        "algorithm": BOTH,
        "exclude": [exclusion(ranks=4, algorithm={"kind": "localsgd"})],
    },
    "excluded condition": {"study": {"ranks": [2, 4]}, "exclude": [exclusion(ranks=4)]},
    "excluded repeat": {
        "algorithm": BOTH,
        "exclude": [exclusion(repeat=0, algorithm={"kind": "localsgd"})],
    },
    "when": {
        "study": {"ranks": [2, 4]},
        "algorithm": {"kind": "allreduce", "when": {"ranks": 2}},
    },
    "optimizers": {
        "optimizer": [
            {"kind": "adam", "beta1": 0.8},
            {
                "momentum": 0.9,
                "nesterov": True,
                "schedule": {"kind": "step", "at": [1.0]},
            },
        ]
    },
    "stored names": {
        "algorithm": [
            {"kind": "allreduce-compressed", "codec": "topk", "density": 0.1},
            {"kind": "choco", "codec": ["topk", "fp16"]},
            {"kind": "adpsgd-quantized"},
        ],
        "measure": {"target": {"loss": 0.1}, "snapshots": 5},
    },
}


def assert_reads_back(study, folder):
    """Check that each trial of the study comes back tuned, and no other."""
    tuned = tune(study, folder)
    assert [outcome.error for outcome in tuned.outcomes if outcome.error] == []
    trials = read_back(tuned.text, folder).trials
    assert len(trials) == len(study.trials)
    expected = {first_repeat(o.trial): o.record for o in tuned.outcomes}
    assert {first_repeat(trial): trial.tuning for trial in trials} == expected
    assert sorted(t.seed for t in trials) == sorted(t.seed for t in study.trials)


def first_repeat(trial):
    return trial_id(structs.replace(trial, seed=0, repeat=0))


@pytest.mark.parametrize("name", STUDIES)
def test_reads_back(tmp_path, name):
    assert_reads_back(make_study(**STUDIES[name]), tmp_path)


PLUGINS = """\
import numpy as np

class Mean:
    def __init__(self, *, center: float = 1.0):
        self.samples, self.dimension, self.center = 512, 2, center

    def gradient(self, x, indices, out):
        out[:] = x - self.center
        return 0.5 * float(out @ out)

def shifted(n, shift):
    return [{(i + int(shift)) % n, (i - int(shift)) % n} for i in range(n)]

def always(u, factor):
    return factor
"""


@pytest.mark.slow
def test_plugins_read_back_from_another_folder(tmp_path):
    write_plugin(tmp_path, "SearchSpace({'scale': Log(1, 8), 'every': Log(1, 8)})")
    (tmp_path / "parts.py").write_text(PLUGINS)
    (tmp_path / "own.toml").write_text(
        """
        study = { ranks = 3, budget = { steps = 9 }, repeats = 1 }
        problem = [{ kind = "parts.py:Mean", center = 2.0 }, { kind = "quadratic" }]
        slowdown = { kind = ["parts.py:always", "constant"], factor = 2 }
        algorithm = [
            { kind = "mine.py:mine", mode = "b" },
            { kind = "dpsgd", graph = "parts.py:shifted:1" },
        ]
        compute = { mode = "emulated", seconds = 0.01 }
        measure.target.loss = 0.1
        tune = { trials = 12, seeds = 1 }
        """
    )
    study = read_study(tmp_path / "own.toml")
    assert_reads_back(study, tmp_path)
    assert "@" not in tune(study, tmp_path).text  # other processes know no hashes


@pytest.mark.slow
def test_conditions_that_when_skips_do_not_count_as_trials():
    factors = [1.0 + k for k in range(11)]
    tables = study_tables(
        study={"repeats": 100},
        slowdown=STRAGGLER | {"factor": factors},
        algorithm=[
            {"kind": "allreduce", "when": {"slowdown.factor": f}} for f in factors
        ],
    )
    assert len(read_study(tables).trials) == 1100


@pytest.mark.parametrize(
    "name",
    ["zipped setting", "excluded condition", "stored names"],
)
def test_tuning_a_tuned_study_changes_nothing(tmp_path, runs, name):
    options = {"fixed": ["optimizer.momentum"]}
    first = tune(make_study(**STUDIES[name], tune=options), tmp_path)
    once = read_back(first.text, tmp_path)
    runs.clear()
    second = tune(once, tmp_path)
    assert [o.record for o in second.outcomes] == [o.record for o in first.outcomes]
    assert ids(read_back(second.text, tmp_path).trials) == ids(once.trials)
    assert runs == []


def test_any_edit_is_recognized(tmp_path):
    text = tune(make_study(), tmp_path).text
    assert is_unedited(text)
    assert is_unedited("")
    edits = text.replace("ranks = 2", "ranks = 3"), f"{text}# a note\n", text[:-20]
    assert not any(map(is_unedited, edits))
