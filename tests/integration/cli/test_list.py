"""The ``list`` command."""

import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.graphs import GRAPHS
from dsgd_bench.problems import PROBLEMS
from dsgd_bench.slowdowns import KINDS


@pytest.mark.slow
def test_lists_every_algorithm_problem_graph_and_slowdown(dsgd_bench):
    process = dsgd_bench("list", "all")
    assert process.returncode == 0, process.stderr
    for name in (*ALGORITHMS, *PROBLEMS, *GRAPHS, *KINDS):
        assert f"\n  {name}" in process.stdout
    assert "arXiv:1710.06952" in process.stdout
