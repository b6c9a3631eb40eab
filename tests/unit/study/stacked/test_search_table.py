"""The shipped table of searches; ``make results PARTS=sweep-searches`` updates it."""

import math
from collections import defaultdict

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config.cells.protocols import SHIPPED


def test_no_search_is_stale():
    assert {row.protocol for row in SHIPPED.read_searches()} == {SHIPPED.fingerprint}
    for row in SHIPPED.read_searches():
        assert row.rule == ALGORITHMS[row.kind].rule, row


def test_equal_trainings_have_equal_settings():
    settings = defaultdict(set)
    for row in SHIPPED.read_searches():
        if row.kind == "allreduce" or (row.kind == "sgp" and row.ranks <= 2):
            settings[row.ranks * row.accumulation].add(
                (row.lr, row.momentum, row.budget)
            )
    assert {len(values) for values in settings.values()} == {1}


def test_only_hopeless_rows_have_no_spare_budget():
    for row in SHIPPED.read_searches():
        if row.epochs == math.inf:
            assert row.kind in ("independent", "dasgd"), row
        else:
            assert row.budget > 1.5 * row.epochs, row


def test_every_row_is_searched_on_2_to_64_ranks():
    sizes = defaultdict(set)
    for row in SHIPPED.read_searches():
        if row.kind != "dasgd" or row.accumulation == 1:  # see docs/how-to/sweep.md
            sizes[row.kind, row.accumulation].add(row.ranks)
    assert not [form for form in sizes if not sizes[form] >= {2, 4, 8, 16, 32, 64}]
