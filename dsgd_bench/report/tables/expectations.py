"""Checks against the papers' expectations, rendered for terminal, Markdown and HTML."""

import textwrap
from collections.abc import Iterable, Iterator, Sequence

from dsgd_bench.analysis.expectations.findings import (
    FAILS,
    HOLDS,
    INCONCLUSIVE,
    NOT_CHECKED,
    ExpectationFinding,
    ExpectationResult,
)
from dsgd_bench.io.escape import markdown as safe
from dsgd_bench.io.escape import plain
from dsgd_bench.report.tables.numbers import DASH, NONE, number
from dsgd_bench.report.tables.results import Column, Table

TITLE = "Expected behavior from the papers"
MARKS = {HOLDS: "+", FAILS: "!", INCONCLUSIVE: "?", NOT_CHECKED: "?"}
"""Prefix of a terminal line, by verdict."""
WIDEST = 100
"""Maximum line width in characters, for readability."""


def terminal(answers: Sequence[ExpectationResult], columns: int) -> list[str]:
    """Return terminal text for each expectation and each failed or open finding."""
    if not answers:
        return []
    lines = [f"{TITLE}: {total(answers)}"]
    for answer in answers:
        if answer.verdict != NOT_CHECKED:
            text = f"{count(answer)}: {answer.expectation.sentence}"
            lines.append(_wrapped(text, columns, MARKS[answer.verdict]))
            for finding in (
                *answer.with_verdict(FAILS),
                *answer.with_verdict(INCONCLUSIVE),
            ):
                told = f"{DASH} {finding.subject}: {measured(finding, answer)}"
                lines.append(_wrapped(told, columns, " ", deeper=2))
    lines += [
        _wrapped(f"{NOT_CHECKED}: {name} ({why})", columns, MARKS[NOT_CHECKED])
        for name, why in _reasons(answers)
    ]
    return lines


def markdown(answers: Sequence[ExpectationResult]) -> str:
    """Return the expectations and their sources as a Markdown list, or ``""``."""
    if not answers:
        return ""
    lines = [f"### {TITLE}", "", f"{total(answers)}.", ""]
    for answer in answers:
        expected = answer.expectation
        lines.append(
            f"- **{count(answer)}** {expected.sentence} *{expected.source}.*"
            f" {_range(answer)}".rstrip()
        )
        lines += [
            f"  - **{finding.verdict}**: "
            + safe(f"{_about(finding)}{measured(finding, answer)}")
            for verdict in (FAILS, INCONCLUSIVE, NOT_CHECKED)
            for finding in answer.with_verdict(verdict)
        ]
    return "\n".join(lines)


def table(answer: ExpectationResult) -> Table:
    """Return the HTML page's table of findings: measured, expected, verdict, reason."""
    unit = answer.expectation.unit
    columns = (
        Column("case", "", str, left=True),
        Column("measured", unit, str),
        Column("expected", unit, str),
        Column("verdict", "", str, left=True),
        Column("reason", "", str, left=True, wide=True),
    )
    cells = tuple(
        (
            finding.subject or "the study",
            number(finding.measured),
            expected(finding),
            finding.verdict,
            finding.why,
        )
        for finding in answer.findings
    )
    return Table(columns, cells)


def count(answer: ExpectationResult) -> str:
    """Return the verdict in a few words: "holds 8 of 10"."""
    holds = len(answer.with_verdict(HOLDS))
    judged = holds + len(answer.with_verdict(FAILS))
    return f"{HOLDS} {holds} of {judged}" if judged else answer.verdict


def measured(finding: ExpectationFinding, answer: ExpectationResult) -> str:
    """Return "1.32 x, expected 0.85 to 1.41: reason", or only the reason."""
    if finding.measured is None:
        return finding.why
    unit = answer.expectation.unit
    text = f"{number(finding.measured)} {unit}, expected {expected(finding)}"
    return f"{text}: {finding.why}" if finding.why else text


def expected(finding: ExpectationFinding) -> str:
    """Format the expected range: "0.85 to 1.41", "at most 5" or "at least 1"."""
    if finding.low is None and finding.high is None:
        return NONE
    if finding.low is None:
        return f"at most {number(finding.high)}"
    if finding.high is None:
        return f"at least {number(finding.low)}"
    if finding.low == finding.high:
        return number(finding.low)
    return f"{number(finding.low)} to {number(finding.high)}"


def total(answers: Sequence[ExpectationResult]) -> str:
    """Return a summary of the number of findings with each verdict."""
    words = {
        HOLDS: "hold",
        FAILS: "fail",
        INCONCLUSIVE: INCONCLUSIVE,
        NOT_CHECKED: NOT_CHECKED,
    }
    counts = {
        verdict: sum(len(answer.with_verdict(verdict)) for answer in answers)
        for verdict in words
    }
    told = (
        f"{counts[verdict]} {word}"
        for verdict, word in words.items()
        if counts[verdict] or verdict != INCONCLUSIVE
    )
    return f"{sum(counts.values())} checks: {', '.join(told)}"


def _reasons(answers: Iterable[ExpectationResult]) -> Iterator[tuple[str, str]]:
    """Yield each distinct reason why an expectation could not be checked."""
    for answer in answers:
        reasons: dict[str, list[str]] = {}
        for finding in answer.with_verdict(NOT_CHECKED):
            reasons.setdefault(finding.why, []).append(finding.subject)
        for why, subjects in reasons.items():
            named = [subject for subject in subjects if subject]
            about = f", {len(named)} of {len(answer.findings)} cases" if named else ""
            yield f"{answer.expectation.name}{about}", why


def _range(answer: ExpectationResult) -> str:
    """Return a sentence giving the range of the measured values, or ``""``."""
    values = [f.measured for f in answer.findings if f.measured is not None]
    if not values:
        return ""
    low, high = number(min(values)), number(max(values))
    shown = low if low == high else f"{low}{DASH}{high}"
    return f"Measured: {shown} {answer.expectation.unit}."


def _about(finding: ExpectationFinding) -> str:
    return f"{finding.subject}: " if finding.subject else ""


def _wrapped(text: str, columns: int, mark: str, *, deeper: int = 0) -> str:
    return textwrap.fill(
        plain(text),
        min(columns, WIDEST),
        initial_indent=f"{mark} " + " " * deeper,
        subsequent_indent="  " + " " * deeper + "  " * bool(deeper),
    )
