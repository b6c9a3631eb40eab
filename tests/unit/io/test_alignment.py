"""Column alignment for plain-text tables."""

from dsgd_bench.io.alignment import align_row


def test_pads_cells_on_the_side_opposite_to_their_alignment():
    assert align_row(["a", "1"], [3, 2], [True, False]) == "a     1"


def test_leaves_no_trailing_spaces():
    assert align_row(["1", "a"], [2, 5], [False, True]) == " 1  a"
