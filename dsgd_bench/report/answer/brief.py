"""The short report for a terminal: the answer, a sorted table, and the caveats."""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.io.escape import printable
from dsgd_bench.report.answer import answer_text
from dsgd_bench.report.answer.overview import Note, Overview
from dsgd_bench.report.answer.table import MAX_COLUMNS
from dsgd_bench.report.conditions import count_config_nodes, format_nodes
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables import (
    goodput,
    renderers,
    results,
    supplementary,
    verification,
)
from dsgd_bench.report.tables.numbers import format_percent
from dsgd_bench.report.tables.renderers import wrap_paragraph
from dsgd_bench.report.tables.table import ReportColumn, ReportTable, TableSection
from dsgd_bench.report.warnings.checks import CAVEAT, FAILURE_KINDS

MAX_WARNINGS_PER_KIND = 2
"""Number of warnings of one kind that are printed; the rest are counted."""

ESSENTIAL_COLUMNS = 2
"""Number of leading columns (algorithm and time) kept at any terminal width."""

INDENT = "  "

_INTERVAL = re.compile(r" [(\[]\d[^)\]]*[)\]]")


def render(studies: Sequence[StudyReport], columns: int) -> list[str]:
    """Return the paragraphs of all studies, in lines of at most 100 characters."""
    width = min(columns, renderers.MAX_TEXT_COLUMNS)
    parts: list[str] = []
    for study in studies:
        overview = study.overview
        overview = replace(
            overview, notes=overview.notes[: overview.brief_notes], full_table=None
        )
        if _is_answer_enough(overview):
            parts += [""] if parts and parts[-1] else []
            if len(studies) > 1:
                parts.append(wrap_paragraph(f"{study.name}:", width))
            if overview.trains_to_target:
                parts += _format_times_to_target(study, overview, width)
            else:
                parts += answer_text.format_answer(overview, width)
                parts += answer_text.format_warnings(study, width)
        else:
            parts += [""] if parts and parts[-1] else []
            parts += _format_study(study, overview, width)
    usual = [study for study in studies if not _is_answer_enough(study.overview)]
    titles = [section.title for section in supplementary.sections(usual)]
    if len(studies) == 1:
        titles = [title.removeprefix(f"{studies[0].name}: ") for title in titles]
    if titles:
        quoted = ", ".join(f'"{title}"' for title in titles)
        tables = "tables" if len(titles) > 1 else "table"
        hint = f"The full report also has the {tables} {quoted}."
        parts.append(wrap_paragraph(hint, width))
    return parts


def _is_answer_enough(overview: Overview) -> bool:
    """Return False for times per epoch, which say little without the final losses."""
    return overview.trains_to_target if overview.has_grid else bool(overview.lead)


def _format_times_to_target(
    study: StudyReport, overview: Overview, width: int
) -> list[str]:
    """Return the answer with the study's findings and caveats."""
    width = min(width, MAX_COLUMNS)
    findings = [Note("Finding", text) for text in study.findings]
    notes = (*overview.notes, *findings)
    parts = answer_text.format_answer(replace(overview, notes=notes), width)
    if section := goodput.build_section(study.verdicts):
        parts += ["", *_format_section(section, width)]
    if study.control_warning:
        parts.append(wrap_paragraph(study.control_warning, width, "! "))
    parts += _format_caveats(study, overview, width)
    return parts if parts[-1] else parts[:-1]


def _format_study(study: StudyReport, overview: Overview, width: int) -> list[str]:
    parts = format_opening(study, overview, width)
    if section := overview.brief_table:
        parts.append(renderers.render_text(section.table, width))
        parts += [*_format_notes(section.notes, width), ""]
    elif study.verdicts and overview.lists_configs:
        parts += [*_format_table(study, width), ""]
    return [*parts, *_format_caveats(study, overview, width)]


def _format_caveats(study: StudyReport, overview: Overview, width: int) -> list[str]:
    """Return the warnings, the caveats and the result of the verification."""
    caveats = [*_format_warnings(study, overview, width)]
    any_failed = any(trial.failed for trial in study.verified)
    if any_failed:
        totals, *failures, _ = verification.render_text(study.verified, width)
        caveats += [wrap_paragraph(totals, width, "! "), *failures]
    if not (any_failed or overview.trains_to_target):
        summary = verification.render_text(study.verified, width)[:1]
        caveats += [wrap_paragraph(text, width) for text in summary]
    return [*caveats, ""] if caveats else []


def format_opening(study: StudyReport, overview: Overview, width: int) -> list[str]:
    """Return the heading, the answer and the sections, each before a blank line."""
    width = min(width, renderers.MAX_TEXT_COLUMNS)
    parts = [*format_control_warning(study, width)]
    if overview.lead:
        parts += [*answer_text.format_answer(overview, width), ""]
    parts += [wrap_paragraph(study.heading, width), ""]
    if overview.sentences:
        parts += [*(wrap_paragraph(text, width) for text in overview.sentences), ""]
    for section in overview.sections:
        parts += _format_section(section, width)
    return parts


def _format_section(section: TableSection, width: int) -> list[str]:
    title = [wrap_paragraph(f"{section.title}:", width)] if section.title else []
    table = renderers.render_wrapped(section.table, width)
    return [*title, table, *_format_notes(section.notes, width), ""]


def _format_notes(notes: Sequence[str], width: int) -> list[str]:
    return [wrap_paragraph(" ".join(notes), width)] if notes else []


def format_control_warning(study: StudyReport, width: int) -> list[str]:
    """Return the warning that opens a report whose workload needs no communication."""
    warning = study.control_warning
    return [wrap_paragraph(warning, width, "! "), ""] if warning else []


def _format_table(study: StudyReport, width: int) -> list[str]:
    """Return the table, with a heading for each condition, and its notes."""
    configs = [config for each in study.verdicts for config in each.configs]
    labeled = any(each.condition for each in study.verdicts)
    table, overflow = _fit_table(configs, width - len(INDENT) * labeled)
    text_lines = renderers.render_text(
        table, max(width, renderers.table_width(table))
    ).split("\n")
    header, rows = text_lines[: -len(configs)], iter(text_lines[-len(configs) :])
    indent = INDENT * labeled
    names_nodes = len({config.group.nodes for config in configs}) > 1
    parts = [indent + each for each in header]
    for each in study.verdicts:
        if each.condition:
            nodes = count_config_nodes(each.configs)
            size = f"{format_nodes(nodes)}, " if nodes and names_nodes else ""
            parts.append(wrap_paragraph(f"{size}{each.condition}:", width))
        for config in each.configs:
            if _label(config) in overflow:
                parts.append(wrap_paragraph(_label(config), width, indent))
            parts.append(indent + next(rows))
    return [*parts, *_format_notes(results.brief_notes(table, configs), width)]


def _fit_table(
    configs: Sequence[ConfigSummary], width: int
) -> tuple[ReportTable, set[str]]:
    """Return the fullest table that fits, and the labels that need their own line.

    Up to two trailing columns are dropped before the confidence intervals are.
    """
    columns = _columns(configs)
    overflow = {
        label for config in configs if len(label := _label(config)) > width // 2
    }
    cells = [tuple(column.cell(config) for column in columns) for config in configs]
    cells = [("" if row[0] in overflow else row[0], *row[1:]) for row in cells]
    short = [(row[0], *(_INTERVAL.sub("", cell) for cell in row[1:])) for row in cells]
    column_count = len(columns)
    options = [
        (cells, count) for count in range(column_count, max(column_count - 3, 2), -1)
    ]
    options += [
        (short, count) for count in range(column_count, ESSENTIAL_COLUMNS - 1, -1)
    ]
    for rows, count in options:
        table = ReportTable(tuple(columns[:count]), tuple(row[:count] for row in rows))
        if renderers.table_width(table) <= width:
            break
    return table, overflow


def _columns(configs: Sequence[ConfigSummary]) -> list[ReportColumn]:
    """Return the columns, the most important first."""
    has_target = any(config.group.first.trial.target for config in configs)
    columns = [ReportColumn("algorithm", "", _label, left=True)]
    if has_target:
        columns.append(
            ReportColumn("time to target [s]", "", results.time_to_target_cell)
        )
    else:
        columns.append(ReportColumn("epoch [s]", "", results.time_per_epoch_cell))
    if any(config.reference and not config.is_reference for config in configs):
        columns.append(ReportColumn(results.SPEEDUP_HEADER, "", results.speedup_cell))
    if has_target:
        columns.append(ReportColumn("reached", "", results.reached_cell))
    else:
        columns.append(ReportColumn("final loss", "", results.final_loss_cell))
    if any(map(_has_accuracy_per_epoch, configs)):
        columns.append(ReportColumn("accuracy", "", results.accuracy_cell))
    columns.append(ReportColumn("samples/s", "", results.throughput_cell))
    return [*columns, ReportColumn("waiting [%]", "", _waiting_cell)]


def _has_accuracy_per_epoch(config: ConfigSummary) -> bool:
    quality = config.group.first.quality
    return bool(quality.epoch_curve) and quality.accuracy is not None


def _label(config: ConfigSummary) -> str:
    return printable(config.algorithm) + " (control)" * config.is_control


def _waiting_cell(config: ConfigSummary) -> str:
    return format_percent(config.group.shares.get("waiting"))


def _format_warnings(
    study: StudyReport, overview: Overview, width: int
) -> Iterator[str]:
    """Yield the answer's warnings; many of one kind are counted, except failures."""
    printed: Counter[str] = Counter()
    hidden = 0
    warnings = study.answer_warnings
    limits = dict.fromkeys((*FAILURE_KINDS, CAVEAT), len(warnings))
    if overview.trains_to_target:  # its table already names these cells
        limits["diverged"] = 1
    for warning in warnings:
        printed[warning.kind] += 1
        if printed[warning.kind] <= limits.get(warning.kind, MAX_WARNINGS_PER_KIND):
            is_routine = overview.trains_to_target and warning.kind == "oversubscribed"
            text = (
                answer_text.first_sentence(warning.text) if is_routine else warning.text
            )
            yield wrap_paragraph(text, width, "! ")
        else:
            hidden += 1
    if hidden:
        yield wrap_paragraph(
            f"Similar warnings: {hidden} more with --verbose.", width, "! "
        )
