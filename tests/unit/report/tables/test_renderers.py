"""Rendering of tables as text, Markdown and HTML."""

import re

import pytest

from dsgd_bench.report.tables import renderers
from dsgd_bench.report.tables.results import SPEEDUP_HEADER
from dsgd_bench.report.tables.table import ReportColumn, ReportTable

TABLE = ReportTable(
    (
        ReportColumn("algorithm", "", str, left=True),
        ReportColumn("epoch", "s", str),
        ReportColumn(SPEEDUP_HEADER, "x", str),
        ReportColumn("because", "", str, left=True, wide=True),
    ),
    (("sgp, <b>", "0.5", "1.2", "a | b"), ("asgd", "0.25", "2.4", "c")),
    block_starts=(1,),
)

SHARES = ({"compute": 0.75, "waiting": 0.25}, {})


def tags(page: str, name: str) -> list[str]:
    return re.findall(rf"<{name}[ >].*?</{name}>", page, re.DOTALL)


def test_wide_table_is_split_into_blocks_that_repeat_the_labels():
    wide, narrow = renderers.render_text(TABLE, 100), renderers.render_text(TABLE, 39)
    assert wide.count("algorithm") == 1
    assert (narrow.count("algorithm"), narrow.count("because")) == (2, 1)
    assert max(map(len, narrow.splitlines())) <= 39
    assert wide.splitlines()[4] == "", "a rule begins a block"


def test_markdown_has_units_in_headers_and_left_aligned_text():
    assert renderers.render_markdown(TABLE).splitlines() == [
        f"| algorithm | epoch [s] | {SPEEDUP_HEADER} [x] | because |",
        "| :-- | --: | --: | :-- |",
        r"| sgp, &lt;b> | 0.5 | 1.2 | a \| b |",
        "| asgd | 0.25 | 2.4 | c |",
    ]


def test_html_has_every_cell_once_and_escaped():
    page = renderers.render_html(TABLE)
    assert len(tags(page, "th")) == 4
    assert len(tags(page, "td")) == 8
    assert '<td class="text">sgp, &lt;b&gt;</td>' in page
    assert '<td class="number">0.25</td>' in page
    assert '<td class="text why">c</td>' in page
    assert page.count('<tr class="rule">') == 1


def test_bars_follow_the_speedup_column_in_rows_with_data():
    page = renderers.render_html(TABLE, SHARES)
    heads = tags(page, "th")
    assert SPEEDUP_HEADER in heads[2]
    assert "time breakdown" in heads[3]
    first, second = (tags(row, "td") for row in tags(page, "tr")[1:])
    assert len(first) == len(second) == 5
    assert re.findall(r"width:([\d.]+)%", first[3]) == ["75.00", "25.00"]
    assert second[3] == "<td></td>"


@pytest.mark.parametrize(("unit", "lines"), [("s", 2), ("", 0)])
def test_header_has_a_second_line_only_with_units(unit, lines):
    table = ReportTable(
        (ReportColumn("case", "", str), ReportColumn("epoch", unit, str)), ()
    )
    assert renderers.render_html(table).count("<small>") == lines
