"""The tables of the page on the four papers, and their summary in the README."""

from result_files import Row, markdown, read_rows

from dsgd_bench.analysis.claims.catalog import read_catalog
from dsgd_bench.analysis.claims.verdicts import NOT_JUDGED, overall_verdict

CLAIMS = "reference/papers-claims.csv"

HEADLINES = {
    "adpsgd": (
        "It tolerates stragglers and shared networks.",
        "It is {0} times as fast with a 100-fold straggler. On our shared network it "
        "is {2} times as fast, but at {3} points.",
    ),
    "dasgd": (
        "It is faster, and staleness ceases to matter.",
        "It is {0} times as fast with a 10-fold straggler, but 64 workers end at {3} "
        "points.",
    ),
    "sgp": (
        "It is 3 times as fast, within 1.2 points.",
        "It is {0} times as fast, with inputs fitted to the paper, at {1} points.",
    ),
    "odsgd": (
        "It is faster, at the same accuracy.",
        "It is {0} times as fast, at {2} points.",
    ),
}
"""The README's claim and result by paper; a number selects a claim that has a value."""


def claims_of(key: str) -> list[Row]:
    """Return the rows of one paper."""
    name = read_catalog().papers[key].name
    return [row for row in read_rows(CLAIMS) if row["paper"] == name]


def number(row: Row, column: str) -> str:
    """Format a cell; a difference in accuracy always has its sign."""
    sign = "+" * row.get("claim", "").startswith("accuracy")
    return f"{float(row[column]):{sign}.2f}" if row[column] else ""


def interval(row: Row, column: str) -> str:
    """Format a value, with its interval unless that rounds to a point."""
    value, low, high = (number(row, column + end) for end in ("", "_low", "_high"))
    return value if low == high else f"{value} [{low}, {high}]"


def headline_number(row: Row) -> str:
    """Format a claim's value briefly: points to one decimal, ratios to two digits."""
    is_accuracy = row["claim"].startswith("accuracy")
    return format(float(row["here"]), "+.1f" if is_accuracy else ".2g")


def papers_table() -> str:
    """Return one row per paper."""
    lines = []
    for key, (claim, result) in HEADLINES.items():
        rows = claims_of(key)
        values = [headline_number(row) for row in rows if row["here"]]
        verdict = overall_verdict(row["verdict"] for row in rows)
        lines.append((rows[0]["paper"], claim, result.format(*values), verdict))
    header = (
        "paper",
        "claim",
        "speed and accuracy here, against the paper's baseline",
        "verdict",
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
