"""The row and the form of a sweep's configuration, and the best form of each row."""

from collections.abc import Callable, Hashable, Iterable
from math import inf
from typing import Any

from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.display_names import name_groups, name_label
from dsgd_bench.analysis.metrics.run_record import RunMetrics, TrialInfo


def name_row(trial: TrialInfo) -> str:
    """Return "plain DDP", or the algorithm of which a trial is a form."""
    if trial.cell.is_plain_ddp:
        return "plain DDP"
    return name_label(trial.cell.row or trial.label)


def name_form(trial: TrialInfo) -> str:
    """Return the parts of a trial's label that its row does not give."""
    known = (trial.cell.row or trial.label).split(", ")
    label = trial.label.split(", ")
    parts = [part.removeprefix(f"{known[0]}-") for part in label if part not in known]
    return ", ".join(filter(None, [*parts, name_groups(trial)]))


def order_by_time(group: RunGroup) -> float:
    """Return the time to target, or without a target the time per epoch."""
    time = group.time_to_target if group.first.trial.target else group.time_per_epoch
    return time.value if time else inf


def choose_fastest(
    groups: Iterable[RunGroup],
    identify_row: Callable[[RunMetrics], Hashable] = lambda run: name_row(run.trial),
    precedence: Callable[[RunGroup], Any] = order_by_time,
) -> dict[Hashable, RunGroup]:
    """Return the group with the least `precedence` in each row."""
    chosen: dict[Hashable, RunGroup] = {}
    for group in sorted(groups, key=precedence):
        chosen.setdefault(identify_row(group.first), group)
    return chosen
