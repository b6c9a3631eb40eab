"""Results of trace verification, rendered for terminal, Markdown and HTML."""

import textwrap
from collections.abc import Iterator, Sequence

from dsgd_bench.analysis.verification.results import CheckResult, TrialVerification
from dsgd_bench.io.escape import plain
from dsgd_bench.report.tables import renderers
from dsgd_bench.report.tables.results import Column, Table

TITLE = "Verification"
WIDEST = 100
"""Maximum line width in characters, for readability."""
HEADS = tuple(
    Column(name, "", str, left=True)
    for name in ("trial", "check", "found", "expected", "reason")
)


def terminal(verified: Sequence[TrialVerification], columns: int) -> list[str]:
    """Return a summary line, followed by one entry per failed check."""
    if not verified:
        return []
    lines = [f"{TITLE}: {summary(verified)}"]
    for trial, check in _failures(verified):
        text = f"{trial.label}: {told(check)}"
        wrapped = textwrap.fill(
            plain(text),
            min(columns, WIDEST),
            initial_indent="! ",
            subsequent_indent="  ",
        )
        lines.append(wrapped)
    return [*lines, ""]


def markdown(verified: Sequence[TrialVerification]) -> str:
    """Return a Markdown summary and table of failures; empty if no trial finished."""
    if not verified:
        return ""
    parts = [f"### {TITLE}", f"{summary(verified)}."]
    found = table(verified)
    if found:
        parts.append(renderers.markdown(found))
    return "\n\n".join(parts)


def table(verified: Sequence[TrialVerification]) -> Table | None:
    """Return a table with one row per failed check; None if all checks pass."""
    cells = tuple(
        (f"{trial.label} ({trial.trial_id})", *_cells(check))
        for trial, check in _failures(verified)
    )
    return Table(HEADS, cells) if cells else None


def summary(verified: Sequence[TrialVerification]) -> str:
    """Return "412 checks of 20 finished trials, all pass", or the failure counts."""
    checks = sum(len(trial.checks) for trial in verified)
    trials = f"{len(verified)} finished trial{'s' * (len(verified) != 1)}"
    broken = [trial for trial in verified if trial.failed]
    if not broken:
        return f"{checks} checks of {trials}, all pass"
    wrong = sum(len(trial.failed) for trial in broken)
    return f"{wrong} of {checks} checks fail: {len(broken)} of {trials} invalid"


def told(check: CheckResult) -> str:
    """Format the result of a check: "steps: found 3, expected 4 (the budget)"."""
    return f"{check.name}: found {check.found}, expected {check.expected} ({check.why})"


def _failures(
    verified: Sequence[TrialVerification],
) -> Iterator[tuple[TrialVerification, CheckResult]]:
    for trial in verified:
        for check in trial.failed:
            yield trial, check


def _cells(check: CheckResult) -> tuple[str, str, str, str]:
    return check.name, check.found, check.expected, check.why
