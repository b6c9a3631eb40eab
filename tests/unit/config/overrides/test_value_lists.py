"""Lists without brackets in overrides, and commas that may be part of a number."""

import re

import pytest

from dsgd_bench.config import sweep
from dsgd_bench.errors import ConfigError


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ("study.ranks=2,4", [2, 4]),
        ("study.ranks=64,128", [64, 128]),
        ("study.ranks=2,all", [2, "all"]),
        ("study.ranks_per_worker=1,2", [1, 2]),
        ("study.budget.steps=10,20", [10, 20]),
        ("slowdown.ranks=0,1", [0, 1]),
        ("slowdown.factor=1,2,4", [1, 2, 4]),
        ("slowdown.factor=1.0,4", [1.0, 4]),
        ("optimizer.lr = 0.1, 1e-3", [0.1, 0.001]),
        ("optimizer.nesterov=true,false", [True, False]),
        ("algorithm.kind=adpsgd,./own.py:my-sgd", ["adpsgd", "./own.py:my-sgd"]),
        ("problem.file='a,b.csv'", "a,b.csv"),
        ("study.ranks=2 # or 4,8", 2),
    ],
)
def test_commas_separate_values(change, expected):
    ((_, value),) = sweep.leaves(sweep.override({}, [change]))
    assert value == expected


@pytest.mark.parametrize(
    ("change", "readings"),
    [
        ("optimizer.lr=0,1", ["0.1", "[0,1]"]),
        ("optimizer.lr=0,05", ["0.05"]),
        ("optimizer.lr=1,5e-3", ["1.5e-3", "[1,5e-3]"]),
        ("slowdown.factor=1,5", ["1.5", "[1,5]"]),
        ("algorithm.of_a_plugin=2,5", ["2.5", "[2,5]"]),
        ("study.budget.steps=1,500", ["1500", "[1,500]"]),
        ("study.budget.seconds=1,500", ["1.500", "1500", "[1,500]"]),
        ("study.budget.samples=1,000,000", ["1000000"]),
        ("study.ranks=1,024", ["1024"]),
    ],
)
def test_a_comma_that_may_be_part_of_a_number_is_rejected(change, readings):
    with pytest.raises(ConfigError, match="ambiguous") as error:
        sweep.override({}, [change])
    assert re.findall(r"=(\S+) for ", str(error.value)) == readings
