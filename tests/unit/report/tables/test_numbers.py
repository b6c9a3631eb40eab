"""Number formatting for tables."""

import pytest

from dsgd_bench.analysis.stats.medians import Estimate
from dsgd_bench.report.tables import numbers
from dsgd_bench.report.tables.numbers import DASH, TIMES


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (None, DASH),
        (0.0, "0"),
        (0.04123, "0.0412"),
        (4.2, "4.20"),
        (99.96, "100"),
        (1204.4, "1204"),
        (3.1e-5, "3.1e-05"),
    ],
)
def test_formats_three_significant_digits(value, text):
    assert numbers.format_number(value) == text


def test_formats_speedup_with_its_interval():
    half = Estimate(0.5, 0.4, 0.625, 10, 0.95)
    assert numbers.format_speedup(half) == f"2.00 {TIMES} faster [1.60, 2.50]"
    assert (
        numbers.format_speedup(half, significant=False)
        == f"2.00 {TIMES} faster? [1.60, 2.50]"
    )
    assert numbers.format_speedup(Estimate(3.0, 2.5, 4.0, 3, None)) == (
        f"3.00 {TIMES} slower (2.50{DASH}4.00)"
    )
    assert (
        numbers.format_speedup(Estimate(2.0, 2.0, 2.0, 1, None))
        == f"2.00 {TIMES} slower"
    )
    assert (
        numbers.format_speedup(Estimate(1.0, 0.9, 1.1, 10, 0.95))
        == "equal [0.900, 1.10]"
    )


def test_si_value_beyond_the_largest_prefix_has_no_exponent():
    assert numbers.format_si(3.2e12, "bit/s") == "3200 Gbit/s"
    assert numbers.format_si(2.504e9, "B") == "2.5 GB"


@pytest.mark.parametrize(
    ("values", "style", "text"),
    [
        ([10, 9, 12], str, "9 to 12"),
        ([12345.0, 980.0], numbers.format_rounded, "980 to 12,300"),
        ([0.014, 0.001], numbers.format_percent, "<1 to 1"),
        ([1.26, 1.31], "{:.1f}".format, "1.3"),
    ],
)
def test_a_span_is_ordered_by_its_values(values, style, text):
    assert numbers.format_span(values, style) == text
