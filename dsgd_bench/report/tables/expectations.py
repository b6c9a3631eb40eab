"""Checks against the papers' expectations, rendered for terminal, Markdown and HTML."""

import textwrap
from collections.abc import Iterable, Iterator, Sequence

from dsgd_bench.analysis.expectations.findings import (
    FAILS,
    HOLDS,
    INCONCLUSIVE,
    NOT_CHECKED,
    UNEXPECTED,
    ExpectationFinding,
    ExpectationResult,
)
from dsgd_bench.io.escape import markdown as escape_markdown
from dsgd_bench.io.escape import printable
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.report.tables.numbers import DASH, MISSING, format_number
from dsgd_bench.report.tables.table import ReportColumn, ReportTable

TITLE = "Sanity checks of the algorithms"
SCOPE = (
    "These check that each algorithm behaves as its paper describes. They use this"
    " study's set-up, and do not reproduce the papers' experiments. An unexpected"
    " time or staleness is a finding about this machine and problem, not a failure."
)
VERDICT_MARKS = {
    HOLDS: "+",
    FAILS: "!",
    UNEXPECTED: "*",
    INCONCLUSIVE: "?",
    NOT_CHECKED: "?",
}
"""Prefix of a terminal line, by verdict."""
MAX_WIDTH = 100
"""Maximum line width in characters, for readability."""


def render_text(results: Sequence[ExpectationResult], columns: int) -> list[str]:
    """Return terminal text for each expectation and each failed or open finding."""
    if not results:
        return []
    lines = [f"{TITLE}: {format_totals(results)}"]
    for result in results:
        if result.verdict != NOT_CHECKED:
            text = f"{format_count(result)}: {result.expectation.sentence}"
            lines.append(_wrap(text, columns, VERDICT_MARKS[result.verdict]))
            for finding in (
                *result.with_verdict(FAILS),
                *result.with_verdict(UNEXPECTED),
                *result.with_verdict(INCONCLUSIVE),
            ):
                entry = f"{DASH} {finding.subject}: {format_finding(finding, result)}"
                lines.append(_wrap(entry, columns, " ", indent=2))
    lines += [
        _wrap(text, columns, VERDICT_MARKS[NOT_CHECKED])
        for text in _describe_unchecked(results)
    ]
    return lines


def render_markdown(results: Sequence[ExpectationResult]) -> str:
    """Return the expectations and their sources as a Markdown list, or ``""``."""
    if not results:
        return ""
    lines = [f"### {TITLE}", "", f"{format_totals(results)}. {SCOPE}", ""]
    for result in results:
        expectation = result.expectation
        lines.append(
            f"- **{format_count(result)}** {expectation.sentence}"
            f" *{expectation.source}.*"
            f" {_format_range(result)}".rstrip()
        )
        for verdict in (FAILS, UNEXPECTED, INCONCLUSIVE, NOT_CHECKED):
            for finding in result.with_verdict(verdict):
                prefix = f"{finding.subject}: " if finding.subject else ""
                text = escape_markdown(f"{prefix}{format_finding(finding, result)}")
                lines.append(f"  - **{finding.verdict}**: {text}")
    return "\n".join(lines)


def findings_table(result: ExpectationResult) -> ReportTable:
    """Return the HTML page's table of findings: measured, expected, verdict, reason."""
    unit = result.expectation.unit
    columns = (
        ReportColumn("case", "", str, left=True),
        ReportColumn("measured", unit, str),
        ReportColumn("expected", unit, str),
        ReportColumn("verdict", "", str, left=True),
        ReportColumn("reason", "", str, left=True, wide=True),
    )
    cells = tuple(
        (
            finding.subject or "the study",
            format_number(finding.measured),
            format_expected(finding),
            finding.verdict,
            finding.why,
        )
        for finding in result.findings
    )
    return ReportTable(columns, cells)


def format_count(result: ExpectationResult) -> str:
    """Return the verdict in a few words: "holds in 8 of 10 cases, 2 inconclusive"."""
    holds, fails, unclear = (
        len(result.with_verdict(verdict)) for verdict in (HOLDS, FAILS, INCONCLUSIVE)
    )
    fails += len(result.with_verdict(UNEXPECTED))
    if not holds + fails:
        return result.verdict
    total = holds + fails + unclear
    text = f"{HOLDS} in {holds} of {pluralize(total, 'case')}"
    return text + f", {unclear} outside the range with too few runs" * bool(unclear)


def format_finding(finding: ExpectationFinding, result: ExpectationResult) -> str:
    """Return "1.32 x, expected 0.85 to 1.41: reason", or only the reason."""
    if finding.measured is None:
        return finding.why
    unit = result.expectation.unit
    text = (
        f"{format_number(finding.measured)} {unit}, expected {format_expected(finding)}"
    )
    return f"{text}: {finding.why}" if finding.why else text


def format_expected(finding: ExpectationFinding) -> str:
    """Format the expected range: "0.85 to 1.41", "at most 5" or "at least 1"."""
    if finding.low is None and finding.high is None:
        return MISSING
    if finding.low is None:
        return f"at most {format_number(finding.high)}"
    if finding.high is None:
        return f"at least {format_number(finding.low)}"
    if finding.low == finding.high:
        return format_number(finding.low)
    return f"{format_number(finding.low)} to {format_number(finding.high)}"


def format_totals(results: Sequence[ExpectationResult]) -> str:
    """Return a summary of the number of findings with each verdict."""
    labels = {
        HOLDS: "hold",
        FAILS: "fail",
        UNEXPECTED: UNEXPECTED,
        INCONCLUSIVE: INCONCLUSIVE,
        NOT_CHECKED: NOT_CHECKED,
    }
    counts = {
        verdict: sum(len(result.with_verdict(verdict)) for result in results)
        for verdict in labels
    }
    parts = (
        f"{counts[verdict]} {label}"
        for verdict, label in labels.items()
        if counts[verdict] or verdict not in (UNEXPECTED, INCONCLUSIVE)
    )
    return f"{sum(counts.values())} checks: {', '.join(parts)}"


def _describe_unchecked(results: Iterable[ExpectationResult]) -> Iterator[str]:
    """Yield each expectation that could not be checked, once for each reason."""
    for result in results:
        reasons: dict[str, list[str]] = {}
        for finding in result.with_verdict(NOT_CHECKED):
            reasons.setdefault(finding.why, []).append(finding.subject)
        for reason, subjects in reasons.items():
            named = [subject for subject in subjects if subject]
            scope = f" for {named[0]}" if named else ""
            scope += f" and {len(named) - 1} more" * (len(named) > 1)
            yield f"{NOT_CHECKED}{scope} ({reason}): {result.expectation.sentence}"


def _format_range(result: ExpectationResult) -> str:
    """Return a sentence giving the range of the measured values, or ``""``."""
    values = [f.measured for f in result.findings if f.measured is not None]
    if not values:
        return ""
    low, high = format_number(min(values)), format_number(max(values))
    shown = low if low == high else f"{low}{DASH}{high}"
    return f"Measured: {shown} {result.expectation.unit}."


def _wrap(text: str, columns: int, mark: str, *, indent: int = 0) -> str:
    return textwrap.fill(
        printable(text),
        min(columns, MAX_WIDTH),
        initial_indent=f"{mark} " + " " * indent,
        subsequent_indent="  " + " " * indent + "  " * bool(indent),
    )
