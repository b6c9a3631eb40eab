"""Algorithm metadata: validation, defaults and setup-dependent values."""

from math import inf

import pytest

from dsgd_bench.algorithms import ALGORITHMS, facts
from dsgd_bench.algorithms.facts import Facts, Setup, evaluate_amount, one_per_period


def test_rejects_unknown_trait():
    with pytest.raises(ValueError, match=r"unknown values in Facts: \['fast'\]"):
        Facts(traits={"synchronous", "fast"})


@pytest.mark.parametrize(
    ("name", "value", "valid"),
    [
        ("traits", {"wrong"}, facts.TRAITS),
        ("claims", {"wrong"}, facts.CLAIMS),
        ("staleness", "wrong", facts.STALENESS),
        ("waits_for", "wrong", facts.WAITS_FOR),
        ("traffic", "wrong", facts.TRAFFIC_PATTERNS),
    ],
)
def test_an_unknown_value_is_answered_with_the_valid_ones(name, value, valid):
    with pytest.raises(ValueError, match=f"for {name}, choose from") as error:
        Facts(**{name: value})
    assert all(repr(each) in str(error.value) for each in valid)


def test_undeclared_traffic_is_unbounded():
    assert Facts().models(Setup({}, {}, 4, 0)) == (0.0, inf)
    assert Facts().unsaid == ("traits", "waits_for", "models_sent", "bound")


def test_traffic_follows_settings_and_is_zero_on_one_rank():
    facts = Facts(models_sent=one_per_period)
    assert facts.models(Setup({"every": 4}, {}, 2, 0)) == (0.25, 0.25)
    assert facts.models(Setup({"every": 4}, {}, 1, 0)) == (0.0, 0.0)


@pytest.mark.parametrize(("variant", "vectors"), [("constant", 12), ("adaptive", 13)])
def test_dcasgd_server_memory_includes_one_backup_per_worker(variant, vectors):
    entry = ALGORITHMS["dcasgd"]
    setup = entry.setup({"variant": variant}, 9)
    assert evaluate_amount(entry.server_vectors, setup) == vectors
