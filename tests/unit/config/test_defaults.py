"""The defaults of a study that are not those of a trial's structs."""

import tomllib

import pytest

from dsgd_bench.config import defaults, networks, read_study, to_toml
from dsgd_bench.config.cluster import Cluster
from dsgd_bench.config.identity import trial_id
from tests.support.paths import ROOT

STUDY = {
    "study": {"ranks": 2, "budget": {"steps": 8}},
    "problem": {"kind": "quadratic"},
    "algorithm": {"kind": "sgp"},
    "compute": {"mode": "emulated", "seconds": 0.01},
}
TARGET = "measure.target.loss=0.5"
FORMER = ["compute.update=partly-included", "measure.average_window=0"]


def read_trial(*changes, tables=STUDY):
    (trial,) = read_study(tables, changes).trials
    return trial


@pytest.mark.parametrize(
    ("changes", "rule"),
    [
        ([], "added"),
        (["compute.update=partly-included"], "partly-included"),
        (["network.update.rate=1e9"], "added"),
        (["network.preset=ethernet-10"], "partly-included"),  # updates take no time
    ],
)
def test_every_algorithm_pays_for_its_update(changes, rule):
    assert read_trial(*changes).compute.update == rule


def test_a_simulation_with_free_updates_keeps_its_id_and_a_written_rule():
    def simulate(*changes):
        study = read_study(STUDY, changes)
        return networks.with_simulated_network(study, Cluster("ethernet-10")).trials[0]

    assert trial_id(simulate()) == trial_id(simulate(*FORMER))
    assert simulate("compute.update=added").compute.update == "added"


def test_a_study_with_a_target_smooths_every_algorithm():
    assert read_trial().measure.average_window == 0
    assert read_trial(TARGET).measure.average_window == 0.1
    assert read_trial(TARGET, "measure.average_window=0").measure.average_window == 0


def test_a_tuned_study_runs_as_it_was_searched():
    earlier = read_trial(TARGET, tables=STUDY | {"search": {}})
    assert trial_id(earlier) == trial_id(read_trial(TARGET, *FORMER))
    searched = read_trial(TARGET)
    written = read_study(STUDY | {"search": {}}, defaults.list_applied([searched]))
    assert trial_id(read_trial(TARGET, tables=written.tables)) == trial_id(searched)


@pytest.mark.parametrize("changes", [[], FORMER])
def test_a_printed_study_has_its_trial(changes):
    trial = read_trial(TARGET, *changes)
    printed = tomllib.loads(to_toml.format_study(trial.flat()))
    assert trial_id(read_trial(tables=printed)) == trial_id(trial)


def test_the_default_checkpoint_interval_changes_no_id():
    default, never = read_trial(), read_trial("measure.checkpoint_interval=0")
    assert default.measure.checkpoint_interval == 1800
    assert never.measure.checkpoint_interval == 0
    assert trial_id(default) == trial_id(never)


def test_a_plug_in_algorithm_has_no_default_pauses():
    kind = f"{ROOT}/configs/own/my_sgd.py:my_sgd"
    trial = read_trial(tables=STUDY | {"algorithm": {"kind": kind}})
    assert trial.measure.checkpoint_interval == 0
