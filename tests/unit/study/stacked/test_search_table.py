"""The shipped table of searches; ``make results PARTS=sweep-searches`` updates it."""

import math
from collections import defaultdict

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config.cells.protocols import SHIPPED


def test_no_search_is_stale():
    assert {search.protocol for search in SHIPPED.read_searches()} == {
        SHIPPED.fingerprint
    }
    for search in SHIPPED.read_searches():
        assert search.rule == ALGORITHMS[search.kind].rule, search


def test_equal_trainings_have_equal_settings():
    settings = defaultdict(set)
    for search in SHIPPED.read_searches():
        if search.kind == "allreduce" or (search.kind == "sgp" and search.ranks <= 2):
            settings[search.ranks * search.accumulation].add(
                (search.lr, search.momentum, search.budget)
            )
    assert {len(values) for values in settings.values()} == {1}


def test_only_hopeless_rows_have_no_spare_budget():
    for search in SHIPPED.read_searches():
        if search.epochs == math.inf:
            assert search.kind in ("independent", "dasgd"), search
        else:
            assert search.budget > 1.5 * search.epochs, search


def test_every_row_is_searched_on_2_to_64_ranks():
    sizes = defaultdict(set)
    for search in SHIPPED.read_searches():
        # See docs/how-to/sweep.md.
        if search.kind != "dasgd" or search.accumulation == 1:
            sizes[search.kind, search.accumulation].add(search.ranks)
    assert not [form for form in sizes if not sizes[form] >= {2, 4, 8, 16, 32, 64}]
