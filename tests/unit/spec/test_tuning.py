"""The record of a search."""

from dsgd_bench.spec.tuning import LrPoint, SearchRecord


def record(*curve):
    points = tuple(LrPoint(*point) for point in curve)
    return SearchRecord("", "simulator", {}, {}, 4, 0, 4, 9, 0, 2, curve=points)


def test_near_best_spans_the_rates_within_a_tenth_of_the_best_time():
    curve = [(0.1, "reached", 1.2), (0.2, "reached", 1.09), (0.4, "reached", 1.0)]
    curve += [(0.8, "stopped", 1.05), (1.6, "diverged", 0.0)]
    assert record(*curve).near_best == (0.2, 0.4)


def test_no_rate_is_near_the_best_if_all_missed():
    assert record((0.1, "missed", 0.0)).near_best is None
