"""The warning about an override that every algorithm's own setting hides."""

import pytest

from dsgd_bench.config import read_study

TABLES = {
    "study": {"ranks": 2, "budget": {"steps": 4}},
    "problem": {"kind": "softmax"},
    "algorithm": {"kind": "allreduce", "optimizer": {"lr": 0.3}},
}


@pytest.mark.parametrize("challenge", [[], ["algorithm.optimizer.lr=0.2"]])
def test_a_hidden_rate_is_named_unless_the_command_hides_it(challenge, capsys):
    read_study(TABLES, ["optimizer.lr=0.1", *challenge])
    assert ("optimizer.lr has no effect" in capsys.readouterr().err) != bool(challenge)
