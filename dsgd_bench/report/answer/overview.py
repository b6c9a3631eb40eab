"""The opening of a study's report, shared by the terminal, Markdown and HTML.

It holds the answer, the tables that show it at a glance, and each caveat once. Each
kind of report supplies its own; `build_overview` gives that of an ordinary study.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.report.answer import verdict
from dsgd_bench.report.answer.verdict import Verdict
from dsgd_bench.report.conditions import describe_conditions
from dsgd_bench.report.tables import goodput, losers, sweep_results, throughput, winners
from dsgd_bench.report.tables.grouped import GroupedTable
from dsgd_bench.report.tables.table import ReportTable, TableSection

MAX_RANKING_ROWS = 20
"""Number of configurations that a short report lists in addition to `sections`."""


class Note(NamedTuple):
    """A paragraph of an answer, or code."""

    label: str
    text: str
    is_code: bool = False


@dataclass(frozen=True)
class Overview:
    """The parts of a report's opening, in the order in which they are shown.

    Attributes
    ----------
    lead, answer_tables, notes
        The answer in plain words. A short report adds only the caveats to it.
    tables : tuple of TableSection
        The tables that give the answer; the first one has an empty title.
    sentences : tuple of str
        The verdict of a study with a single condition, and other findings.
    sections : tuple of TableSection
        Further tables, such as the map of winners, the scaling and the goodput.
    lists_configs : bool
        Whether the short report continues with one row per configuration.
    brief_table : TableSection or None
        A table with which the short report continues instead.
    caveats : tuple of str
        Limits of the answer, other than the study's warnings.
    grids, max_lines
        For programs of 0.5.0: the figures of all sizes in one table, and no limit.
    trains_to_target : bool
        Whether the answer compares times to a target, which were not predicted.
    brief_notes : int or None
        The number of `notes` that the short report shows; None for all.
    """

    lead: str = ""
    answer_tables: tuple[ReportTable, ...] = ()
    notes: tuple[Note, ...] = ()
    tables: tuple[TableSection, ...] = ()
    sentences: tuple[str, ...] = ()
    sections: tuple[TableSection, ...] = ()
    lists_configs: bool = True
    brief_table: TableSection | None = None
    caveats: tuple[str, ...] = ()
    grids: tuple[GroupedTable, ...] = ()
    max_lines: int | None = None
    trains_to_target: bool = False
    brief_notes: int | None = None


def build_overview(
    configs: Sequence[ConfigSummary],
    verdicts: Sequence[Verdict],
    findings: Sequence[str],
) -> Overview:
    """Return the opening of the report on a study's verdicts and other findings."""
    caveats = tuple(filter(None, [verdict.shared_caveats(verdicts)]))
    if len(verdicts) > 1:
        tables = sweep_results.build_section(verdicts), losers.build_section(verdicts)
        sections = winners.build_section(configs), throughput.build_section(configs)
        # Each reason to distrust a winner appears once, with the conditions it affects.
        doubts = []
        reasons = (doubt for result in verdicts for doubt in result.doubts)
        for doubt in dict.fromkeys(reasons):
            affected = [
                result.configs[0] for result in verdicts if doubt in result.doubts
            ]
            where = describe_conditions(affected, configs)
            doubts.append(f"{verdict.DO_NOT_RELY} ({where}): {doubt}.")
        overview = Overview(
            tables=tuple(filter(None, tables)),
            sentences=tuple(findings),
            sections=tuple(filter(None, sections)),
            lists_configs=not any(sections) or len(configs) <= MAX_RANKING_ROWS,
            caveats=(*doubts, *caveats),
        )
    else:
        sentences = (*(each.text for each in verdicts), *findings)
        overview = Overview(sentences=sentences, caveats=caveats)
    if section := goodput.build_section(verdicts):
        return replace(
            overview,
            sections=(*overview.sections, section),
            caveats=(*overview.caveats, goodput.caveat(configs)),
        )
    return overview
