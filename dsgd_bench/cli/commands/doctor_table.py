"""Table of diagnostic results printed by ``doctor``."""

from rich import box
from rich.table import Table
from rich.text import Text

from dsgd_bench.cli.console import create_console
from dsgd_bench.study.doctor import Diagnostic

VERDICT_STYLES = {"ok": "green", "note": "yellow", "bad": "red"}


def print_findings(findings: list[Diagnostic]) -> None:
    """Print the diagnostic results as a table."""
    table = Table("", "check", "result", box=box.SIMPLE_HEAD)
    for finding in findings:
        verdict = Text(finding.verdict, style=VERDICT_STYLES[finding.verdict])
        table.add_row(verdict, finding.item, finding.detail)
    create_console().print(table)
