"""The tables of the page on the four papers, and their summary in the README."""

from result_files import Row, markdown, read_rows

from dsgd_bench.analysis.claims.catalog import read_catalog
from dsgd_bench.analysis.claims.verdicts import NOT_JUDGED

CLAIMS = "reference/papers-claims.csv"

HEADLINES = (
    ("adpsgd", "straggler, 16 workers", "100-fold straggler", "plain all-reduce"),
    ("adpsgd", "shared network, 128 workers", "shared network", "plain all-reduce"),
    ("dasgd", "straggler, 4 workers", "10-fold straggler", "plain all-reduce"),
    ("sgp", "32 nodes", "32 Ethernet nodes", "recursive doubling"),
    ("odsgd", "SSGD", "12 workers", "a synchronous server"),
)
"""The README's rows: a paper, words of its claims' titles, condition and baseline."""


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


def papers_table() -> str:
    """Return each headline's speedups over both baselines, and its accuracy."""
    lines = []
    for key, words, condition, baseline in HEADLINES:
        speed, accuracy, *_ = (row for row in claims_of(key) if words in row["claim"])
        fitted = " (fitted)" if speed["fitted"] else ""
        lines.append(
            (
                f"{speed['paper']}, {condition}",
                f"{float(speed['here']):.2g} over {baseline}{fitted}",
                number(speed, "over_strongest"),
                speed["verdict"],
                f"{accuracy['verdict']}: {float(accuracy['here']):+.1f} points "
                f"(paper: {accuracy['published']})",
            )
        )
    header = (
        "paper and condition",
        "speedup over the paper's baseline",
        "over our strongest all-reduce",
        "claimed speed",
        "claimed accuracy",
    )
    return markdown(header, lines)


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


TABLES = papers_table, claims_table, papers_hosts_table
