"""Plurals and lists of names."""

from dsgd_bench.io.phrases import join_first, join_names, pluralize


def test_only_a_count_of_one_is_singular():
    assert [pluralize(n, "rank") for n in range(3)] == ["0 ranks", "1 rank", "2 ranks"]


def test_the_conjunction_precedes_the_last_name():
    joined = [join_names("abc"[:n], "or") for n in range(4)]
    assert joined == ["", "a", "a or b", "a, b or c"]


def test_items_beyond_the_limit_are_counted():
    assert join_first(range(2), 2) == "0, 1"
    assert join_first(range(3), 2, "; ") == "0; 1; and 1 more"
    assert join_first(range(5), 2, last=" ") == "0, 1 and 3 more"
