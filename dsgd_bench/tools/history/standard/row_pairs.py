"""Pairing of a benchmark's rows, for which two runs may have chosen different forms."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from math import inf

from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.regressions import config_key, group_by_config
from dsgd_bench.analysis.standard.hours.prediction import DAMAGED, predict_hours
from dsgd_bench.report.standard.rows import find_form
from dsgd_bench.tools.history.standard import pairing
from dsgd_bench.tools.history.time_method import GroupPairs


def without_confirmations(groups: Sequence[RunGroup]) -> list[RunGroup]:
    """Return the groups without the single runs that confirm an accumulation.

    Each machine has its own accumulations, so only the other trials are comparable.
    """
    if all(group.first.trial.accumulation > 1 for group in groups):
        return list(groups)
    return [x for x in groups if x.first.trial.accumulation == 1 or len(x.rows) > 1]


def pair_rows(before: Sequence[RunGroup], after: Sequence[RunGroup]) -> GroupPairs:
    """Pair the chosen forms of each row, and every other form with itself."""
    partners = {config_key(group.first): group for group in before}
    earlier, later = _choose_forms(before), _choose_forms(after)
    for row in earlier.keys() & later.keys():
        partners[config_key(later[row].first)] = earlier[row]
    return [(old, x) for x in after if (old := partners.get(config_key(x.first)))]


def _choose_forms(groups: Iterable[RunGroup]) -> dict[object, RunGroup]:
    """Return each row's fastest form among those with the most repeats."""

    def precedence(group: RunGroup) -> tuple[bool, int, float]:
        found = predict_hours(group)
        hours = found.hours.value if found.hours else inf
        return found.status != DAMAGED, -len(group.rows), hours

    chosen: dict[object, RunGroup] = {}
    for group in sorted(groups, key=precedence):
        run = group.first
        chosen.setdefault((find_form(run.trial).row, *pairing.place_of(run)), group)
    return chosen


def find_changes_of_form(
    runs: Sequence[RunMetrics],
) -> Iterator[tuple[RunGroup, RunGroup]]:
    """Yield the successive results of a row that differ in form, given runs by date."""
    series: dict[object, list[dict[str, RunMetrics]]] = defaultdict(lambda: [{}])
    for run in runs:
        setup = pairing.describe_definition(run), pairing.setup_of(run), run.trial.ranks
        jobs = series[setup, run.trial.nodes, run.trial.factors.get("links")]
        if run.trial.id in jobs[-1]:  # every job begins with the same pilot
            jobs.append({})
        jobs[-1][run.trial.id] = pairing.rekeyed(run, by_nodes=False)
    for jobs in series.values():
        groups = (
            without_confirmations([*group_by_config(job.values()).values()])
            for job in jobs
        )
        for before, after in pairwise(groups):
            for old, new in pair_rows(before, after):
                if config_key(old.first) != config_key(new.first):
                    yield old, new
