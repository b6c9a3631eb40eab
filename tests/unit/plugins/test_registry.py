"""Registries whose entries are imported lazily."""

import subprocess
import sys

import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.plugins.registry import Registry


def test_every_algorithm_has_the_name_that_the_table_gives_it():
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
def test_only_the_entry_that_is_asked_for_is_imported(package, table, kind, other):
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
