"""Code outside the algorithms' package relies on their facts, not on their names."""

import ast
from pathlib import Path

import pytest

import dsgd_bench
from dsgd_bench.algorithms import ALGORITHMS
from tests.support.syntax_trees import nodes_of

EXCEPTIONS = {
    ("bench", "adpsgd"),
    ("bench", "adpsgd-waitfree"),
    ("bench", "allreduce"),
    ("bench", "allreduce-compressed"),
    ("bench", "dasgd"),
    ("bench", "diloco"),
    ("bench", "dpsgd-atc"),
    ("bench", "localsgd"),
    ("bench", "powersgd"),
    ("bench", "sgp"),
    ("probe", "allreduce"),
    ("spec", "allreduce"),
    ("pytorch", "allreduce"),
    ("sample_factors", "diloco"),
}
"""Allowed (package, name) pairs.

``bench tuning`` and ``bench loop`` take algorithms as their workloads. `probe` and
`spec` mean the MPI operation of that name, and `pytorch` has a default algorithm. The
published runs in `sample_factors` are evidence for one named algorithm.
"""

NAME_TABLES = {
    "analysis/corrections.py",
    "spec/stored_names.py",
    "pytorch/elastic/restarts.py",
    "config/standard/benchmark_forms.py",
    "config/cells/formula.py",
    "config/cells/protocols.py",
    "report/answer/network.py",
    "report/export/records.py",
    "tools/standard/report/failed_rows.py",
    "tools/bench/widths.py",
    "tools/papers/convergence_runs.py",
    "tools/sample_factors/published_gossip.py",
}
"""Files that list built-in algorithms: the core ones, those with known faults,
settings, forms or searches, or those whose state survives an elastic restart. In
``network.py``, the name is a key of ``[network]``."""


@pytest.mark.slow
def test_algorithm_names_occur_only_in_their_package() -> None:
    """This applies to code only; messages and documentation may name any algorithm."""
    package = Path(dsgd_bench.__file__).parent
    result = []
    for path in sorted(package.rglob("*.py")):
        name = path.relative_to(package).as_posix()
        if name in NAME_TABLES:
            continue
        subpackage = name.removeprefix("tools/").partition("/")[0]
        for node in nodes_of(path):
            if not isinstance(node, ast.Constant):
                continue
            named = subpackage != "algorithms" and node.value in ALGORITHMS
            if named and (subpackage, node.value) not in EXCEPTIONS:
                place = f"{path.relative_to(package)}:{node.lineno}"
                result.append(f"{place}: {node.value!s}")
    assert result == []
