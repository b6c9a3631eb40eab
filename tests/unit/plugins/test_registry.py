"""Registries whose entries are imported lazily."""

import subprocess
import sys

import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.plugins.registry import Registry


def test_algorithm_names_match_their_registry_keys():
    assert [entry.name for entry in ALGORITHMS.values()] == list(ALGORITHMS)


def test_an_entry_can_be_replaced_added_and_removed():
    offers: Registry[object] = Registry("collections", {"a": "abc.Set", "b": "abc.Map"})
    offers["b"], offers["c"] = 1, 2
    assert (list(offers), offers["b"], offers["c"]) == (["a", "b", "c"], 1, 2)
    del offers["b"]
    assert "b" not in offers
    with pytest.raises(KeyError):
        offers["b"]


@pytest.mark.parametrize(
    ("package", "table", "kind", "other"),
    [
        ("algorithms", "ALGORITHMS", "sgp", "allreduce"),
        ("problems", "PROBLEMS", "quadratic", "mlp"),
    ],
)
def test_lookup_imports_only_the_requested_entry(package, table, kind, other):
    code = f"""if True:
        import sys
        from dsgd_bench.{package} import {table}
        assert "{other}" in {table}
        {table}["{kind}"]
        print(*sys.modules)"""
    done = subprocess.run(
        [sys.executable, "-c", code], check=True, capture_output=True, text=True
    )
    loaded = done.stdout.split()
    assert f"dsgd_bench.{package}.{kind}" in loaded
    assert f"dsgd_bench.{package}.{other}" not in loaded
