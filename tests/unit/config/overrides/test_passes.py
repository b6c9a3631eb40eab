"""An override that every algorithm's own setting hides."""

import pytest

from dsgd_bench.config import read_study
from dsgd_bench.errors import ConfigError

OWN_RATE = {"kind": "allreduce", "optimizer": {"lr": 0.3}}
TABLES = {
    "study": {"ranks": 2, "budget": {"steps": 4}},
    "problem": {"kind": "softmax"},
    "algorithm": OWN_RATE,
}


def test_a_hidden_rate_is_rejected_unless_the_command_hides_it():
    with pytest.raises(ConfigError, match=r"set algorithm\.optimizer\.lr"):
        read_study(TABLES, ["optimizer.lr=0.1"])
    study = read_study(TABLES, ["optimizer.lr=0.1", "algorithm.optimizer.lr=0.2"])
    assert [trial.optimizer.lr for trial in study.trials] == [0.2]


def test_a_rate_applies_to_the_algorithms_without_their_own():
    tables = TABLES | {"algorithm": [OWN_RATE, {"kind": "localsgd"}]}
    trials = read_study(tables, ["optimizer.lr=0.7"]).trials
    rates = {trial.algorithm.kind: trial.optimizer.lr for trial in trials}
    assert rates == {"allreduce": 0.3, "localsgd": 0.7}
