"""The algorithms that the report names as leaders on each side of a comparison."""

from collections.abc import Iterator, Sequence

from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.regressions import group_by_config
from dsgd_bench.analysis.standard.hours.critical_batch import with_critical_batch
from dsgd_bench.analysis.standard.hours.prediction import has_hours
from dsgd_bench.config.report_settings import KEYS
from dsgd_bench.report.standard.hours import rank_groups
from dsgd_bench.report.standard.ranking import Standing
from dsgd_bench.report.tables.table import ReportColumn, ReportTable, TableSection
from dsgd_bench.tools.history.run_set import RunSet
from dsgd_bench.tools.history.standard import pairing

Place = tuple[str, int, str]
"""The definition, the nodes and the condition of a verdict."""

COLUMNS = tuple(
    ReportColumn(name, "", str, left=True)
    for name in ("nodes", "condition", "before", "after")
)


def leader_sections(before: RunSet, after: RunSet) -> Iterator[TableSection]:
    """Yield a table for each definition in which a side ranks several algorithms."""
    earlier, later = _find_standings(before), _find_standings(after)
    by_definition: dict[str, list[tuple[str, ...]]] = {}
    for place, new in later.items():
        old = earlier.get(place, [])
        # With several networks or devices on a side, a place has no single verdict.
        if len(old) == len(new) == 1 and _has_rivals([*old, *new]):
            definition, nodes, condition = place
            cells = str(nodes), condition, _describe(old[0]), _describe(new[0])
            by_definition.setdefault(definition, []).append(cells)
    for definition, rows in by_definition.items():
        title = "leaders" + f", {definition}" * (len(by_definition) > 1)
        yield TableSection(title, ReportTable(COLUMNS, tuple(rows)), [])


def _find_standings(runs: RunSet) -> dict[Place, list[Standing]]:
    answers: dict[tuple[str, object], list[RunGroup]] = {}
    predicted = (run for run in runs.rows if has_hours(run.trial))
    for group in group_by_config(predicted).values():
        key = pairing.describe_definition(group.first), pairing.setup_of(group.first)
        answers.setdefault(key, []).append(group)
    for run in runs.crashed:
        key = pairing.describe_definition(run), pairing.setup_of(run)
        if groups := answers.get(key):
            settings = {name: groups[0].first.trial.factors.get(name) for name in KEYS}
            groups.append(RunGroup(tuple(with_critical_batch([run], settings))))
    found: dict[Place, list[Standing]] = {}
    for (definition, _), groups in answers.items():
        ids = (run.trial.id for group in groups for run in group.rows)
        omitted = [trial for name in ids for trial in runs.omitted.get(name, ())]
        for standing in rank_groups(
            groups, is_complete=not runs.unfinished, omitted=omitted
        ):
            condition, size = standing.situation
            found.setdefault((definition, size.nodes, condition), []).append(standing)
    return found


def _has_rivals(standings: Sequence[Standing]) -> bool:
    return any(sum(bool(x.form.kind) for x in each.ranked) > 1 for each in standings)


def _describe(standing: Standing) -> str:
    if not standing.leaders:
        return f"none: {standing.obstacle}"
    first, *tied = (entry.row for entry in standing.leaders)
    return first + f", tied with {', '.join(tied)}" * bool(tied)
