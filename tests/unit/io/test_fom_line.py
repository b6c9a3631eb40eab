"""The format of figure-of-merit lines."""

from dsgd_bench.io.fom_line import format_fom


def test_line_has_name_value_and_unit():
    assert format_fom("epoch", 1 / 3, "s") == "FOM epoch 0.333333 s"


def test_digits_are_significant_digits():
    assert format_fom("sent", 12345.6, "B", digits=4) == "FOM sent 1.235e+04 B"
