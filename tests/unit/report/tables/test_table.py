"""Tables of formatted text cells."""

from dsgd_bench.report.tables.table import ReportColumn, ReportTable, drop_columns

TABLE = ReportTable(
    (ReportColumn("algorithm", "", str), ReportColumn("epoch", "s", str)),
    (("sgp", "0.5"), ("asgd", "0.25")),
    block_starts=(1,),
)


def test_drop_columns_removes_their_cells_and_keeps_the_blocks():
    table = drop_columns(TABLE, ["algorithm"])
    assert [column.name for column in table.columns] == ["epoch"]
    assert table.cells == (("0.5",), ("0.25",))
    assert table.block_starts == (1,)


def test_has_units_only_if_a_column_has_one():
    assert TABLE.has_units
    assert not drop_columns(TABLE, ["epoch"]).has_units
