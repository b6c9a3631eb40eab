"""The opening of a study's report, shared by the terminal, Markdown and HTML.

It holds the answer, the tables that show it at a glance, and each caveat once.
`build_overview` is the only place that chooses them.
"""

from dataclasses import dataclass, replace

from dsgd_bench.report import verdict
from dsgd_bench.report.conditions import describe_conditions
from dsgd_bench.report.standard.answer import BenchmarkReport
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables import goodput, losers, sweep_results, throughput, winners
from dsgd_bench.report.tables.table import TableSection

MAX_RANKING_ROWS = 20
"""Number of configurations that a short report lists in addition to `sections`."""


@dataclass(frozen=True)
class Overview:
    """The parts of a report's opening, in the order in which they are shown.

    Attributes
    ----------
    tables : tuple of TableSection
        The tables that give the answer; the first one has an empty title.
    sentences : tuple of str
        The verdict of a study with a single condition, and other findings.
    sections : tuple of TableSection
        The map of winners, the scaling and the goodput, where the study has them; for
        a benchmark, the causes, which its short report omits.
    lists_configs : bool
        Whether the short report continues with one row per configuration.
    caveats : tuple of str
        Limits of the answer, other than the study's warnings.
    """

    tables: tuple[TableSection, ...] = ()
    sentences: tuple[str, ...] = ()
    sections: tuple[TableSection, ...] = ()
    lists_configs: bool = True
    caveats: tuple[str, ...] = ()


def build_overview(study: StudyReport) -> Overview:
    """Return the opening of a study's report."""
    if isinstance(study, BenchmarkReport):
        return Overview(
            tables=study.answer_tables,
            sentences=study.outlier_findings,
            sections=study.cause_tables,
            lists_configs=False,
            caveats=study.caveats,
        )
    summarize = _sweep_overview if len(study.verdicts) > 1 else _single_overview
    overview = summarize(study)
    if section := goodput.build_section(study.verdicts):
        return replace(
            overview,
            sections=(*overview.sections, section),
            caveats=(*overview.caveats, goodput.caveat(study.configs)),
        )
    return overview


def _single_overview(study: StudyReport) -> Overview:
    return Overview(
        sentences=(*(each.text for each in study.verdicts), *study.findings),
        caveats=tuple(filter(None, [study.verdict_note])),
    )


def _sweep_overview(study: StudyReport) -> Overview:
    verdicts = study.verdicts
    tables = sweep_results.build_section(verdicts), losers.build_section(verdicts)
    sections = winners.build_section(study), throughput.build_section(study)
    return Overview(
        tables=tuple(filter(None, tables)),
        sentences=tuple(study.findings),
        sections=tuple(filter(None, sections)),
        lists_configs=not any(sections) or len(study.configs) <= MAX_RANKING_ROWS,
        caveats=tuple(filter(None, (*_describe_doubts(study), study.verdict_note))),
    )


def _describe_doubts(study: StudyReport) -> list[str]:
    """Return each reason to distrust a winner once, with the conditions it affects."""
    doubts = dict.fromkeys(doubt for each in study.verdicts for doubt in each.doubts)
    sentences = []
    for doubt in doubts:
        affected = [each.configs[0] for each in study.verdicts if doubt in each.doubts]
        where = describe_conditions(affected, study.configs)
        sentences.append(f"{verdict.DO_NOT_RELY} ({where}): {doubt}.")
    return sentences
