"""The assembly of the answer from its set-up, table, sentences and notes.

To add a line to the answer:

1. If it decides or estimates anything, compute that in `analysis.decision`, and store
   it in the condition's `Verdict` or `Result`. This package only words those records,
   so that sentences, tables and figures agree.
2. Write a function in `notes` that takes the ``shown`` columns and returns the text,
   or an empty string if there is nothing to say.
3. Add a `Note` in `_list_notes`, with a label of at most eight letters. The terminal,
   Markdown and HTML all show it. A note in `_list_details` is omitted from the short
   answer.
4. Add a test in ``tests/unit/report/answer``. If the note is not self-explanatory,
   describe it in ``docs/getting-started/first-sweep.md``.

The existing lines are worded elsewhere: the opening in `finding`, the grid in
`winner_grid`, the slowdowns' costs in `costs`, the sizes in `scaling`, the times in
`main_table`, their caption, the method and the model in `setup`, each condition's
result in `result_lines`, the code to paste in `training`, and the lines that begin with
``!`` in `report.warnings.checks`.
"""

from collections.abc import Sequence
from dataclasses import replace

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.result import Basis, Outcome
from dsgd_bench.analysis.decision.verdict import TO_TARGET
from dsgd_bench.io.phrases import join_first, pluralize
from dsgd_bench.report.answer import (
    costs,
    crossover,
    finding,
    main_table,
    names,
    next_step,
    notes,
    omitted_rows,
    result_lines,
    scaling,
    setup,
    table,
    training,
    verdict,
    winner_grid,
)
from dsgd_bench.report.answer.grid import Column, choose_headline
from dsgd_bench.report.answer.overview import Note, Overview, ResultText
from dsgd_bench.report.conditions import MAX_LISTED
from dsgd_bench.report.tables import goodput, throughput, winners
from dsgd_bench.report.tables.table import ReportColumn, ReportTable, TableSection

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
        sections = winners.build_section(verdicts), throughput.build_section(columns)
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
    shown = main_table.select_columns(columns)
    places = main_table.name_places(shown)
    lines, results = [], []
    for place, column in zip(places, shown, strict=True):
        lines.append((place, result_lines.describe_result(column.verdict)))
        results.append(_split_result(place, column))
    header = [ReportColumn(x, "", str, left=True) for x in ("condition", "result")]

    all_rows = table.list_rows(columns)
    all_times = table.format_table(columns, all_rows)
    shows_all_rows = all_rows.keys() <= main_table.select_rows(shown).keys()
    is_whole = len(shown) == len(columns) and shows_all_rows

    code, further_code = training.list_notes(shown)
    opening = scaling.find_opening(columns)
    has_winners, sizes = winner_grid.has_grid(columns), None
    if opening:
        sizes = scaling.build_section(opening, names_winners=not has_winners)
    brief = [*_list_notes(columns, shown, opening), *code]
    caveats = [
        verdict.describe_short_runs([column.verdict for column in columns]),
        *_list_doubts(columns, shown),
        setup.describe_host_arithmetic(shown),
    ]
    return Overview(
        lead=_describe_lead(columns, shown),
        answer_tables=(
            ReportTable(tuple(header), tuple(lines)),
            main_table.build_table(shown),
        ),
        caption=setup.describe_times(shown),
        footnote=main_table.describe_marks(shown),
        machine=setup.describe_machine(shown),
        method=setup.describe_method(shown),
        results=tuple(results),
        result_trials=tuple(_find_trial(column) for column in shown),
        setup=(Note("Trained", setup.describe_model(columns)),),
        full_table=None if is_whole else all_times,
        tables=(TableSection("", all_times, ()),),
        notes=(*brief, *further_code, *_list_details(columns)),
        brief_notes=len(brief),
        caveats=tuple(filter(None, caveats)),
        has_grid=True,
        winners=winner_grid.build_section(columns) if has_winners else None,
        costs=costs.build_section(columns, has_grid=has_winners),
        scaling=sizes,
    )


def _describe_lead(columns: Sequence[Column], shown: Sequence[Column]) -> str:
    """Return the finding, with its size if a grid of several sizes follows it."""
    lead = finding.describe_finding(shown)
    sizes, all_sizes = ({x.size for x in own} for own in (shown, columns))
    if len(sizes) == 1 < len(all_sizes) and winner_grid.has_grid(columns):
        size = pluralize(shown[0].size, shown[0].unit)
        return f"{winner_grid.describe_undisturbed(columns)} On {size}: {lead}".lstrip()
    return lead


def _split_result(place: str, column: Column) -> ResultText:
    """Return the parts of a result that the page shows side by side."""
    result = column.verdict.result
    statement = result_lines.state_result(column.verdict, has_cause=False)
    subject, settings = "", ""
    if result.leader:
        subject = names.name_side(result.leader, result)
        if result.winner and result.basis in result_lines.AVERAGED:  # it comes first
            subject = names.name_subject(result.leader, result)
    if result.advised:
        settings = training.describe_settings(result.advised)
    return ResultText(
        place,
        subject,
        statement,
        remarks=" ".join(result_lines.list_remarks(column.verdict)),
        why=result_lines.explain_result(column.verdict),
        settings=settings,
        is_missing=not column.verdict.fastest or result.outcome is Outcome.UNRELIABLE,
    )


def _list_notes(
    columns: Sequence[Column], shown: Sequence[Column], opening: scaling.Scaling | None
) -> list[Note]:
    """Return the notes of the short answer, without the scan of the `opening`."""
    opened = opening.columns if opening else ()
    opened_first = sorted(columns, key=lambda column: column not in opened)
    found, has_winners = [], winner_grid.has_grid(columns)
    if not (opening and has_winners):
        found.append(Note("Scaling", notes.describe_scaling(opened_first)))
    for scan in crossover.find_scans(columns):
        scanned = [point.column for point in scan.points]
        is_in_grid = has_winners and len({x.condition for x in scanned}) == 1
        if not (is_in_grid or all(column in opened for column in scanned)):
            found.append(Note("Scan", crossover.describe_scan(scan)))
    found += [
        Note("Seeds", notes.describe_seeds(shown)),
        Note("Model", notes.describe_stand_in(shown)),
        Note("GPUs", notes.describe_gpu_paths(choose_headline(columns))),
        Note("Next", next_step.advise(choose_headline(columns), columns)),
    ]
    return [note for note in found if note.text]


def _list_details(columns: Sequence[Column]) -> list[Note]:
    """Return the method's caveats, and the result and the forms at every size."""
    caveats = verdict.shared_caveats([column.verdict for column in columns])
    details = [Note("Method", caveats)] if caveats else []
    for index, column in enumerate(columns):
        sentences = [f"{column.place}: {result_lines.describe_result(column.verdict)}"]
        if causes := notes.list_causes(column):
            sentences.append(f"Causes: {'; '.join(causes)}.")
        sentences.append(notes.describe_seeds([column]))
        if forms := notes.describe_forms(column.verdict.rows):
            sentences.append(f"Forms: {forms}.")
        sentences.append(omitted_rows.describe_reasons(column))
        text = " ".join(filter(None, sentences))
        details.append(Note("" if index else "Columns", text))
    return details


def _find_trial(column: Column) -> str:
    """Return the id of a trial of the row that a result advises, or names first."""
    result = column.verdict.result
    return (result.advised or result.rival or column.verdict.configs[0]).trial.id


def _list_doubts(columns: Sequence[Column], shown: Sequence[Column]) -> list[str]:
    """Return each reason to distrust a smaller size, of which no result speaks."""
    places: dict[str, list[str]] = {}
    for column in columns:
        is_estimate = column.verdict.result.basis is Basis.SIMULATED_SEEDS
        if is_estimate or any(column is other for other in shown):
            continue
        for doubt in column.verdict.doubts:
            places.setdefault(doubt, []).append(column.place.removeprefix("On "))
    sentences = []
    for doubt, affected in places.items():
        where = join_first(affected, MAX_LISTED, "; ")
        sentences.append(f"{verdict.DO_NOT_RELY} ({where}): {doubt}.")
    return sentences
