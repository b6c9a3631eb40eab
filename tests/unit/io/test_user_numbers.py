"""Decimal commas, digit grouping and spreadsheet errors in table cells."""

import pytest

from dsgd_bench.io.user_numbers import NumberFormat


@pytest.mark.parametrize(
    ("cells", "expected"),
    [
        (["1,5"], 1.5),
        (["1.234,5"], 1234.5),
        (["1,234.5"], 1234.5),
        (["1 234"], 1234.0),
        (["-1,029.88"], -1029.88),
        (["-3.153,00"], -3153.0),
        (["\N{MINUS SIGN}3 153,5"], -3153.5),
        (["1,234", "0,5"], 1.234),
    ],
)
def test_infers_the_format_from_all_cells(cells, expected):
    assert float(NumberFormat.infer(cells).normalize(cells[0])) == expected


@pytest.mark.parametrize(
    ("cell", "message"),
    [("1,234", "ambiguous"), ("#DIV/0!", "spreadsheet error"), ("5 ms", "finite")],
)
def test_rejects_cells_that_are_not_clearly_numbers(cell, message):
    with pytest.raises(ValueError, match=message):
        NumberFormat.infer([cell]).normalize(cell)
