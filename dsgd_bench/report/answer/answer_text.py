"""An answer as plain text: its first sentences, its tables, and labelled notes."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import groupby

from dsgd_bench.io.alignment import GAP, align_row
from dsgd_bench.io.escape import printable
from dsgd_bench.report.answer import table as times_table
from dsgd_bench.report.answer.overview import Note, Overview
from dsgd_bench.report.answer.table import MAX_COLUMNS
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables import verification
from dsgd_bench.report.tables.renderers import table_width, wrap_cells, wrap_paragraph
from dsgd_bench.report.tables.table import ReportColumn, ReportTable, TableSection
from dsgd_bench.report.warnings.checks import CAVEAT, FAILURE_KINDS

LABEL_COLUMNS = 9

_SENTENCE_BREAK = re.compile(r"(?<=\.) (?=[A-Z])")


def format_answer(overview: Overview, width: int) -> list[str]:
    """Return the paragraphs of the answer, which are the same in any wide terminal."""
    width = min(width, MAX_COLUMNS)
    notes = [_format_note(note, width) for note in overview.notes]
    if overview.has_grid:
        parts = [*_format_grid(overview, width), *notes]
        if overview.full_table:
            parts += ["", *times_table.render_text(overview.full_table, width)]
        return parts
    parts = [wrap_paragraph(overview.lead, width, indent=0)]
    for table in overview.answer_tables:
        wrapped = wrap_cells(table, width)
        fits = not table.has_units and table_width(wrapped) <= width
        parts += _format_table(wrapped if fits else table, width)
    return [*parts, "", *notes]


def _format_grid(overview: Overview, width: int) -> list[str]:
    """Return the finding, the times, the results and the set-up."""

    def wrap(text: str) -> list[str]:
        return [wrap_paragraph(text, width, indent=0)] if text else []

    def format_sections(sections: Sequence[TableSection]) -> Iterator[str]:
        for title, table, notes in sections:
            yield from (*wrap(f"{title}:"), *times_table.render_text(table, width))
            yield from (*wrap(" ".join(notes)), "")

    results, times = overview.answer_tables
    return [
        *wrap(overview.lead),
        "",
        *format_sections(overview.opening),
        *wrap(f"{overview.caption}:"),
        *times_table.render_text(times, width),
        *wrap(overview.footnote),
        "",
        *wrap(overview.method),
        *_format_results(results, width),
        "",
        *format_sections(overview.closing),
        *wrap(" ".join(note.text for note in overview.setup)),
    ]


def _format_results(results: ReportTable, width: int) -> list[str]:
    """Return each result beside its condition, or below it if the names are long."""
    places = [printable(place) for place, _ in results.cells]
    indent = max(map(len, places)) + len(GAP)
    paragraphs = []
    for place, (_, text) in zip(places, results.cells, strict=True):
        if indent <= width // 3:
            paragraphs.append(wrap_paragraph(text, width, place.ljust(indent), indent))
        else:
            paragraphs.append(wrap_paragraph(f"{place}:", width, indent=0))
            paragraphs.append(wrap_paragraph(text, width, GAP, len(GAP)))
    return paragraphs


def format_warnings(study: StudyReport, width: int) -> list[str]:
    """Return the failures, the caveats, and the first sentence of other warnings."""
    warnings = study.answer_warnings
    texts = [x.text for x in warnings if x.kind in FAILURE_KINDS]
    if any(trial.failed for trial in study.verified):
        summary = verification.format_summary(study.verified)
        texts.append(f"{verification.TITLE}: {summary}; see --verbose.")
    texts += [x.text for x in warnings if x.kind == CAVEAT]
    for warning in warnings:
        if warning.kind not in (*FAILURE_KINDS, CAVEAT):
            texts.append(first_sentence(warning.text))
    return [wrap_paragraph(text, min(width, MAX_COLUMNS), "! ") for text in texts]


def first_sentence(text: str) -> str:
    """Return the part of a warning that states its cause."""
    return _SENTENCE_BREAK.split(text)[0]


def _format_note(note: Note, width: int) -> str:
    label = note.label.ljust(LABEL_COLUMNS)
    if note.is_code:
        lines = map(printable, note.text.split("\n"))
        return label + f"\n{' ' * LABEL_COLUMNS}".join(lines)
    return wrap_paragraph(note.text, width, label, indent=LABEL_COLUMNS)


def _format_table(table: ReportTable, width: int) -> Iterator[str]:
    """Yield blocks of columns that fit, each with the labels and after a blank line."""
    chosen = [0, 1]
    for index in range(2, len(table.columns)):
        if max(map(len, _format_block(table, [*chosen, index]))) > width:
            yield from ("", *_format_block(table, chosen))
            chosen = [0]
        chosen.append(index)
    yield from ("", *_format_block(table, chosen))


def _format_block(table: ReportTable, chosen: Sequence[int]) -> list[str]:
    """Return the lines of some columns; neighbors share the header of a unit."""
    columns = [table.columns[index] for index in chosen]
    if table.has_units:
        columns[1:] = map(_fold_name, columns[1:])
    rows = [[printable(column.name) for column in columns]]
    rows += ([printable(row[index]) for index in chosen] for row in table.cells)
    widths = [max(map(len, cells)) for cells in zip(*rows, strict=True)]
    units = []
    for unit, group in groupby(range(len(columns)), lambda i: columns[i].unit):
        members = list(group)
        span = sum(widths[i] + len(GAP) for i in members) - len(GAP)
        widths[members[-1]] += max(0, len(unit) - span)
        units.append(unit.ljust(span) if columns[members[0]].left else unit.rjust(span))
    lines = [align_row(row, widths, [x.left for x in columns]) for row in rows]
    return [GAP.join(units).rstrip(), *lines] if table.has_units else lines


def _fold_name(column: ReportColumn) -> ReportColumn:
    """Move the first words of a name up into the line of units, if that is free."""
    above, _, below = column.name.rpartition(" ")
    return column if column.unit else replace(column, name=below, unit=above)
