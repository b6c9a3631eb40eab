"""Settings derived from keyword-only arguments."""

from typing import Any

from dsgd_bench.spec.schema import REQUIRED
from dsgd_bench.spec.signatures import settings_of


def test_settings_are_keyword_only_arguments_with_storable_defaults():
    def algorithm(x, *, period: "int", weight=0.5, hook=print):
        return x, period, weight, hook

    assert settings_of(algorithm) == {"period": (int, REQUIRED), "weight": (Any, 0.5)}
