"""The short report of a study whose answer must fit one screen."""

import re
from collections.abc import Iterator, Sequence

from dsgd_bench.report.overview import Overview
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables import verification
from dsgd_bench.report.tables.renderers import MAX_TEXT_COLUMNS, wrap_paragraph
from dsgd_bench.report.warnings import FAILURE_KINDS, OMITTED_KINDS

CLOSING_LINES = 3
"""Lines that follow the report: the page, the command and the result line."""

URGENT_KINDS = (
    "missing",
    "unfinished",
    "disturbed",
    "no-nccl",
    "nccl-sockets",
    "excess-traffic",
)
"""Kinds of warning that precede the caveats, and so are the last to be left out."""

_SENTENCE_BREAK = re.compile(r"(?<=\.) (?=[A-Z])")


def format_caveats(
    study: StudyReport, overview: Overview, spare_lines: float, width: int
) -> list[str]:
    """Return the failures, and as many other caveats as fit; the rest are counted.

    Lines are counted at full width, so that a narrow terminal shows the same caveats.
    """
    failures = [each.text for each in study.warnings if each.kind in FAILURE_KINDS]
    if any(trial.failed for trial in study.verified):
        summary = verification.format_summary(study.verified)
        failures.append(f"{verification.TITLE}: {summary}; see --verbose.")
    urgent, minor = (_shorten_warnings(study, is_urgent=x) for x in (True, False))
    others = [*urgent, *overview.caveats, *minor]
    shown = [*failures, *others]
    for count in reversed(range(len(others))):
        if count_lines(_wrap(shown, MAX_TEXT_COLUMNS)) <= spare_lines - CLOSING_LINES:
            break
        hidden = len(others) - count
        rest = f"{hidden} more warning{'s' * (hidden > 1)}; see --verbose."
        shown = [*failures, *others[:count], rest]
    return _wrap(shown, width)


def count_lines(paragraphs: Sequence[str]) -> int:
    """Return the number of lines of wrapped paragraphs."""
    return sum(each.count("\n") + 1 for each in paragraphs)


def _shorten_warnings(study: StudyReport, *, is_urgent: bool) -> Iterator[str]:
    """Yield the first sentence of each warning that affects the answer."""
    for warning in study.warnings:
        is_listed = warning.kind not in (*FAILURE_KINDS, *OMITTED_KINDS)
        if is_listed and is_urgent == (warning.kind in URGENT_KINDS):
            yield _SENTENCE_BREAK.split(warning.text)[0]


def _wrap(caveats: Sequence[str], width: int) -> list[str]:
    return [wrap_paragraph(text, width, "! ") for text in caveats]
