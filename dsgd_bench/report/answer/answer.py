"""The assembly of the answer from its set-up, table, sentences and notes.

To add a line to the answer:

1. If it decides or estimates anything, compute that in `analysis.decision`, and store
   it in the condition's `Verdict` or `Result`. This package only words those records,
   so that sentences, tables and figures agree.
2. Write a function in `notes` that takes the ``shown`` columns and returns the text,
   or an empty string if there is nothing to say.
3. Add a `Note` to ``brief`` in `_build_answer`, with a label of at most eight letters.
   The terminal, Markdown and HTML all show it. A note in ``details`` is omitted from
   the short answer.
4. Add a test in ``tests/unit/report/answer``. If the note is not self-explanatory,
   describe it in ``docs/getting-started/first-sweep.md``.

The existing lines are worded elsewhere: the first two in `setup`, each condition's
result in `result_lines`, the times and footnotes in `main_table`, and the lines that
begin with ``!`` in `report.warnings.checks`.
"""

from collections.abc import Sequence
from dataclasses import replace

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.result import Basis
from dsgd_bench.analysis.decision.verdict import TO_TARGET
from dsgd_bench.io.phrases import join_first
from dsgd_bench.report.answer import (
    crossover,
    main_table,
    next_step,
    notes,
    result_lines,
    setup,
    table,
    verdict,
)
from dsgd_bench.report.answer.grid import Column, choose_headline
from dsgd_bench.report.answer.overview import Note, Overview
from dsgd_bench.report.conditions import MAX_LISTED
from dsgd_bench.report.tables import goodput, throughput, winners
from dsgd_bench.report.tables.table import TableSection

MAX_RANKING_ROWS = 20
"""Number of configurations that a short report lists in addition to its sections."""


def build_overview(
    configs: Sequence[ConfigSummary], columns: Sequence[Column], findings: Sequence[str]
) -> Overview:
    """Return the opening of the report on a study's grid and other findings."""
    verdicts = [column.verdict for column in columns]
    trains_to_target = {result.measure for result in verdicts} == {TO_TARGET}
    if trains_to_target or len(columns) > 1:
        overview = replace(
            _build_answer(columns),
            sentences=tuple(findings),
            trains_to_target=trains_to_target,
        )
    else:
        caveats = filter(None, [verdict.shared_caveats(verdicts)])
        sentences = (*(result.text for result in verdicts), *findings)
        overview = Overview(sentences=sentences, caveats=tuple(caveats))

    if len(columns) > 1:
        sections = winners.build_section(configs), throughput.build_section(configs)
        overview = replace(
            overview,
            sections=tuple(filter(None, sections)),
            lists_configs=not any(sections) or len(configs) <= MAX_RANKING_ROWS,
        )
    if section := goodput.build_section(verdicts):
        overview = replace(
            overview,
            sections=(*overview.sections, section),
            caveats=(*overview.caveats, goodput.caveat(configs)),
        )
    return overview


def _build_answer(columns: Sequence[Column]) -> Overview:
    verdicts = [column.verdict for column in columns]
    shown = main_table.select_columns(columns)
    results, times, footnotes = main_table.build_tables(shown)
    all_times = table.format_table(columns, table.list_rows(columns))
    scaling = notes.describe_scaling(columns), notes.describe_negative_scaling(columns)
    brief = [
        *footnotes,
        Note("Why", notes.explain_results(shown)),
        Note("Scaling", " ".join(filter(None, scaling))),
        Note("Seeds", notes.describe_seeds(shown)),
        Note("Model", notes.describe_stand_in(shown)),
        Note("Next", next_step.advise(choose_headline(columns), columns)),
        Note("Scan", crossover.describe_scans(columns, shown)),
    ]
    details = [Note("Method", verdict.shared_caveats(verdicts))]
    for index, column in enumerate(columns):
        factors = notes.explain_speedup(column, has_cause=False)
        causes = "; ".join(filter(None, [factors, *notes.list_causes(column)]))
        forms = notes.describe_forms(column.verdict.rows)
        sentences = (
            result_lines.describe_result(column),
            f"Why: {causes}." if causes else "",
            notes.describe_seeds([column]),
            f"Forms: {forms}." if forms else "",
        )
        text = " ".join(filter(None, sentences))
        details.append(Note("" if index else "Columns", text))

    shown_names = {row[0] for row in times.cells}
    is_whole = len(shown) == len(columns) and all(
        row[0] in shown_names for row in all_times.cells
    )
    return Overview(
        setup=(
            Note("Trained", setup.describe_training(columns)),
            Note("Machine", setup.describe_machine(shown)),
        ),
        lead=" ".join(map(result_lines.describe_result, shown)),
        answer_tables=(results, times),
        result_trials=tuple(_find_trial(column) for column in shown),
        full_table=None if is_whole else all_times,
        tables=(TableSection("", all_times, ()),),
        notes=tuple(note for note in brief + details if note.text),
        brief_notes=sum(bool(note.text) for note in brief),
        caveats=tuple(_list_doubts(columns)),
        has_grid=True,
    )


def _find_trial(column: Column) -> str:
    """Return the id of a trial of the row that a result names first."""
    result = column.verdict.result
    return (result.leader or result.rival or column.verdict.configs[0]).trial.id


def _list_doubts(columns: Sequence[Column]) -> list[str]:
    """Return each reason to distrust a winner once, with the affected columns."""
    places: dict[str, list[str]] = {}
    for column in columns:
        is_estimate = column.verdict.result.basis is Basis.SIMULATED_SEEDS
        for doubt in () if is_estimate else column.verdict.doubts:
            places.setdefault(doubt, []).append(column.place.removeprefix("On "))
    sentences = []
    for doubt, affected in places.items():
        is_general = len(affected) == len(columns)
        where = (
            "all conditions" if is_general else join_first(affected, MAX_LISTED, "; ")
        )
        where = f" ({where})" if len(columns) > 1 else ""
        sentences.append(f"{verdict.DO_NOT_RELY}{where}: {doubt}.")
    return sentences
