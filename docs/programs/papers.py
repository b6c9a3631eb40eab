"""The tables of the page on the four papers."""

from result_files import Row, markdown, read_rows

from dsgd_bench.analysis.claims.catalog import read_catalog
from dsgd_bench.analysis.claims.verdicts import NOT_JUDGED

CLAIMS = "reference/papers-claims.csv"


def claims_of(key: str) -> list[Row]:
    """Return the rows of one paper."""
    name = read_catalog().papers[key].name
    return [row for row in read_rows(CLAIMS) if row["paper"] == name]


def number(row: Row, column: str) -> str:
    """Format a cell; a difference in accuracy always has its sign."""
    sign = "+" if row["claim"].startswith("accuracy") else ""
    return f"{float(row[column]):{sign}.2f}" if row[column] else ""


def interval(row: Row, column: str) -> str:
    """Format a value, with its interval unless that rounds to a point."""
    value, low, high = (number(row, column + end) for end in ("", "_low", "_high"))
    return value if low == high else f"{value} [{low}, {high}]"


def verdict_cell(row: Row) -> str:
    """Return a verdict with its reason; it is bold if it counts."""
    verdict = (
        row["verdict"] if row["verdict"] == NOT_JUDGED else f"**{row['verdict']}**"
    )
    return ": ".join(filter(None, (verdict, row["reason"])))


def claims_table(key: str) -> str:
    """Return the claims of one paper."""
    lines = [
        (
            row["claim"] + (f" (**fitted:** {row['fitted']})" if row["fitted"] else ""),
            f"{row['published']} ({row['place']})",
            interval(row, "here"),
            interval(row, "over_strongest"),
            verdict_cell(row),
        )
        for row in claims_of(key)
    ]
    header = "quantity", "paper", "here", "over our strongest baseline", "verdict"
    return markdown(header, lines)


def papers_hosts_table() -> str:
    """Return the simulator's errors against MPI on emulated hosts."""
    lines = [
        (
            row["algorithm"],
            row["slowdown"],
            f"{float(row['measured_time_per_epoch [s]']):.1f}",
            f"{100 * float(row['error [1]']):+.1f} %",
        )
        for row in read_rows("reference/papers-hosts.csv")
    ]
    header = "algorithm", "straggler", "epoch on MPI [s]", "error of the simulator"
    return markdown(header, lines)


TABLES = claims_table, papers_hosts_table
