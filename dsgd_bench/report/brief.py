"""The short report for a terminal: a sorted table, its warnings, and the verdicts."""

import re
from collections import Counter
from collections.abc import Iterator, Sequence

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.expectations.findings import FAILS
from dsgd_bench.io.escape import plain
from dsgd_bench.report import verdict
from dsgd_bench.report.study import Study
from dsgd_bench.report.tables import renderers, results, supplementary, verification
from dsgd_bench.report.tables.numbers import number, percent
from dsgd_bench.report.tables.renderers import paragraph
from dsgd_bench.report.tables.results import Column, Table

MAX_WARNINGS_PER_KIND = 2
"""Number of warnings of one kind that are printed; the rest are counted."""

FAILURES = ("crashed", "nameless", "unreadable", "diverged")
"""Kinds of warning that are printed however many there are."""

OMITTED = (verdict.NO_COMMUNICATION, "few-repeats", "unsaid")
"""Kinds of warning that are stated elsewhere, or do not affect the table."""

ESSENTIAL_COLUMNS = 2
"""Number of leading columns (algorithm and time) kept at any terminal width."""

INDENT = "  "

_BOUNDS = re.compile(r" [(\[]\d[^)\]]*[)\]]")


def render(studies: Sequence[Study], columns: int) -> list[str]:
    """Return the paragraphs of all studies, in lines of at most 100 characters."""
    limit = min(columns, renderers.MAX_TEXT_COLUMNS)
    parts: list[str] = []
    for study in studies:
        parts += [*control_warning(study, limit), paragraph(study.heading, limit)]
        if study.verdicts:
            parts += _table(study, limit)
        parts += [*_warnings(study, limit), *_checks(study, limit), ""]
        parts += verdicts(study, limit)
    if titles := [section.title for section in supplementary.sections(studies)]:
        more = f"More tables in report.html and with --verbose: {'; '.join(titles)}."
        parts.append(paragraph(more, limit))
    return parts


def control_warning(study: Study, limit: int) -> list[str]:
    """Return the warning that opens a report whose workload needs no communication."""
    warning = study.control_warning
    return [paragraph(warning, limit, "! "), ""] if warning else []


def verdicts(study: Study, limit: int) -> list[str]:
    """Return one paragraph per condition, their shared note, and a blank line."""
    texts = [*(each.text for each in study.verdicts), study.verdict_note]
    paragraphs = [paragraph(text, limit) for text in texts if text]
    return [*paragraphs, ""] if paragraphs else []


def _table(study: Study, limit: int) -> list[str]:
    """Return the table, with a heading for each condition, and its notes."""
    lines = [line for each in study.verdicts for line in each.lines]
    labeled = any(each.condition for each in study.verdicts)
    table, overflow = _fit(lines, limit - len(INDENT) * labeled)
    text = renderers.text(table, max(limit, renderers.table_width(table))).split("\n")
    header, rows = text[: -len(lines)], iter(text[-len(lines) :])
    indent = INDENT * labeled
    parts = [indent + each for each in header]
    for each in study.verdicts:
        if each.condition:
            parts.append(paragraph(f"{each.condition}:", limit))
        for line in each.lines:
            if _label(line) in overflow:
                parts.append(paragraph(_label(line), limit, indent))
            parts.append(indent + next(rows))
    notes = " ".join(results.brief_notes(table, lines))
    return [*parts, paragraph(notes, limit)] if notes else parts


def _fit(lines: Sequence[ConfigSummary], limit: int) -> tuple[Table, set[str]]:
    """Return the fullest table that fits, and the labels that need their own line.

    Up to two trailing columns are dropped before the confidence intervals are.
    """
    columns = _columns(lines)
    overflow = {label for line in lines if len(label := _label(line)) > limit // 2}
    cells = [tuple(column.cell(line) for column in columns) for line in lines]
    cells = [("" if row[0] in overflow else row[0], *row[1:]) for row in cells]
    short = [(row[0], *(_BOUNDS.sub("", cell) for cell in row[1:])) for row in cells]
    most = len(columns)
    options = [(cells, count) for count in range(most, max(most - 3, 2), -1)]
    options += [(short, count) for count in range(most, ESSENTIAL_COLUMNS - 1, -1)]
    for rows, count in options:
        table = Table(tuple(columns[:count]), tuple(row[:count] for row in rows))
        if renderers.table_width(table) <= limit:
            break
    return table, overflow


def _columns(lines: Sequence[ConfigSummary]) -> list[Column]:
    """Return the columns, the most important first."""
    has_target = any(line.group.first.trial.target for line in lines)
    columns = [Column("algorithm", "", _label, left=True)]
    if has_target:
        columns.append(Column("time to target [s]", "", results.time_to_target))
    else:
        columns.append(Column("epoch [s]", "", results.time_per_epoch))
    if any(line.reference and not line.is_reference for line in lines):
        columns.append(Column(results.AGAINST, "", results.against))
    if has_target:
        columns.append(Column("reached", "", results.reached))
        columns.append(Column("epoch [s]", "", _epoch))
    else:
        columns.append(Column("final loss", "", results.final_loss))
    return [*columns, Column("waiting [%]", "", _waiting)]


def _label(line: ConfigSummary) -> str:
    return plain(line.algorithm) + " (control)" * line.is_control


def _epoch(line: ConfigSummary) -> str:
    return number(line.group.median(lambda row: row.times.per_epoch))


def _waiting(line: ConfigSummary) -> str:
    return percent(line.group.shares.get("waiting"))


def _warnings(study: Study, limit: int) -> Iterator[str]:
    """Yield the warnings that affect the table; failed trials are always listed."""
    printed: Counter[str] = Counter()
    hidden = 0
    for caution in study.cautions:
        if caution.kind in OMITTED:
            continue
        printed[caution.kind] += 1
        if caution.kind in FAILURES or printed[caution.kind] <= MAX_WARNINGS_PER_KIND:
            yield paragraph(caution.text, limit, "! ")
        else:
            hidden += 1
    if hidden:
        yield paragraph(f"Similar warnings: {hidden} more with --verbose.", limit, "! ")


def _checks(study: Study, limit: int) -> Iterator[str]:
    """Yield every failed verification, and the count of unmet expectations."""
    if any(trial.failed for trial in study.verified):
        summary, *failures, _ = verification.terminal(study.verified, limit)
        yield paragraph(summary, limit, "! ")
        yield from failures
    if unmet := sum(len(answer.with_verdict(FAILS)) for answer in study.answers):
        checks = "1 check fails" if unmet == 1 else f"{unmet} checks fail"
        text = f"Expected behavior from the papers: {checks}; see --verbose."
        yield paragraph(text, limit, "! ")
