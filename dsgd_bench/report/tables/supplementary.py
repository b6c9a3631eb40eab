"""Additional report tables: tuning, lower bounds, validation and scaling."""

from collections.abc import Iterator, Sequence

from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables import (
    env_ranking,
    lower_bounds,
    scaling,
    simulator_validation,
    sweeps,
    tuning,
    user_loop,
)
from dsgd_bench.report.tables.table import TableSection


def sections(studies: Sequence[StudyReport]) -> Iterator[TableSection]:
    """Yield the additional tables for which the studies have data."""
    for study in studies:
        if study.is_user_loop and (ranks := user_loop.ranks_table(study.configs)):
            title = f"{study.name}: {user_loop.RANKS_TITLE}"
            yield TableSection(title, ranks, user_loop.RANKS_NOTES)
    yield from _study_sections([each for each in studies if not each.is_user_loop])


def _study_sections(studies: Sequence[StudyReport]) -> Iterator[TableSection]:
    for study in studies:
        if searches := tuning.search_rows(study):
            table = tuning.tuning_table(searches, tuning.REPORT_COLUMNS)
            title = f"{study.name}: {tuning.TITLE}"
            yield TableSection(title, table, tuning.notes(study))
        if best := sweeps.build_table(study):
            yield TableSection(f"{study.name}: {sweeps.TITLE}", best, sweeps.NOTES)
        if settings := env_ranking.build_table(study.configs):
            title = f"{study.name}: {env_ranking.TITLE}"
            yield TableSection(title, settings, env_ranking.NOTES)
    bounds = lower_bounds.build_table(studies)
    if bounds:
        yield TableSection(lower_bounds.TITLE, bounds, lower_bounds.NOTES)
    validation_results = simulator_validation.build_table(studies)
    if validation_results:
        notes = simulator_validation.notes(studies)
        yield TableSection(simulator_validation.TITLE, validation_results, notes)
    for study in studies:
        scaling_results = scaling.build_table(study)
        if scaling_results:
            title = f"{study.name}: {scaling.TITLE}"
            yield TableSection(title, scaling_results, scaling.notes(study))
