"""OSU-style headers and tables."""

from dsgd_bench.tools.bench.output import format_table


def test_table_columns_are_aligned():
    lines = format_table(
        [{"Size": "4", "Ratio": "1.2"}, {"Size": "400000", "Ratio": "1"}]
    )
    assert lines[0].startswith("# Size")
    assert [line.split() for line in lines[1:]] == [["4", "1.2"], ["400000", "1"]]
    assert len({len(line) for line in lines}) == 1
