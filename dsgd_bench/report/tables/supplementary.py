"""Additional report tables: lower bounds, simulator validation, scaling, winners."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from dsgd_bench.report.study import Study
from dsgd_bench.report.tables import lower_bounds, scaling, simulator_validation
from dsgd_bench.report.tables import winners as winners_table
from dsgd_bench.report.tables.results import Table


class Section(NamedTuple):
    """A table with its title and explanatory notes."""

    title: str
    table: Table
    notes: Sequence[str]


def sections(studies: Sequence[Study]) -> Iterator[Section]:
    """Yield the additional tables for which the studies have data."""
    bounds = lower_bounds.table(studies)
    if bounds:
        yield Section(lower_bounds.TITLE, bounds, lower_bounds.NOTES)
    compared = simulator_validation.table(studies)
    if compared:
        notes = simulator_validation.notes(studies)
        yield Section(simulator_validation.TITLE, compared, notes)
    for study in studies:
        scaled = scaling.table(study)
        if scaled:
            title = f"{study.name}: {scaling.TITLE}"
            yield Section(title, scaled, scaling.notes(study))
        winners = winners_table.of(study)
        if winners:
            title = f"{study.name}: {winners_table.TITLE}"
            yield Section(
                title, winners_table.table(winners), winners_table.notes(winners)
            )
