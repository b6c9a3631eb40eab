"""Selection of conditions with ``--set slowdown.kind=...``."""

import pytest

from dsgd_bench.config import read_study
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError

STUDY = {
    "study": {"ranks": 4, "budget": {"steps": 5}},
    "problem": {"kind": "quadratic"},
    "algorithm": {"kind": "sgp"},
    "compute": {"mode": "emulated", "seconds": 0.01},
    "slowdown": [
        {},
        {"kind": "constant", "ranks": [0], "factor": [2, 3]},
        {"kind": "heavy-tailed", "factor": 4, "alpha": 5.0},
    ],
}


def conditions(changes, study=STUDY):
    trials = read_study(study, [f"slowdown.{x}" for x in changes.split()]).trials
    return sorted((each.slowdown.kind, each.slowdown.factor) for each in trials)


@pytest.mark.parametrize(
    "kinds", ["none", "constant", "heavy-tailed", "none,heavy-tailed"]
)
@pytest.mark.parametrize("source", [STUDY, "standard"])
def test_a_selection_is_a_part_of_the_trials(source, kinds):
    whole = read_study(source, ["study.ranks=2"])
    part = read_study(whole, [f"slowdown.kind={kinds}"])
    expected = [t for t in whole.trials if t.slowdown.kind in kinds.split(",")]
    assert set(map(trial_id, part.trials)) == set(map(trial_id, expected)) != set()


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ("factor=9 kind=none,constant", [("constant", 9), ("none", 1)]),
        ("kind=transient probability=0.5", [("transient", x) for x in (2, 3, 4)]),
    ],
)
def test_other_overrides_apply_to_the_kinds_that_use_them(changes, expected):
    assert conditions(changes) == expected


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("undisturbed", "none"),
        ("slow_rank", "constant"),
        ("heavy_tail", "heavy-tailed"),
    ],
)
def test_the_name_of_a_condition_gets_its_kind_as_a_hint(name, kind):
    with pytest.raises(ConfigError, match=f"did you mean '{kind}'"):
        read_study("standard", ["study.ranks=2", f"slowdown.kind={name}"])


def test_a_single_slowdown_can_be_switched_off():
    study = STUDY | {"slowdown": STUDY["slowdown"][2]}
    assert conditions("kind=none", study) == [("none", 1)]
    both = conditions("kind=none,heavy-tailed", study)
    assert both == [("heavy-tailed", 4), ("none", 1)]


def test_zipped_kinds_stay_with_their_partners():
    study = STUDY | {
        "study": STUDY["study"]
        | {"ranks": [2, 3], "zip": [["ranks", "slowdown.kind"]]},
        "slowdown": {"factor": 2},
    }
    trials = read_study(study, ["slowdown.kind=constant,heavy-tailed"]).trials
    found = sorted((each.ranks, each.slowdown.kind) for each in trials)
    assert found == [(2, "constant"), (3, "heavy-tailed")]


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ("kind=none factor=2", "slowdown.factor has no effect"),
        ("kind=constant factr=2", "factr"),
        ("kind=none,constan", "constan"),
        ("kind=3", "slowdown.kind"),
    ],
)
def test_mistakes_are_still_reported(changes, message):
    with pytest.raises(ConfigError, match=message):
        conditions(changes)
